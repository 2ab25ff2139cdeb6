//go:build unix

package main

import (
	"strings"
	"unsafe"
)

// hidePasswords returns a copy of args, and overwrites URL credentials in the
// original with x. On Unix, the strings in os.Args are the memory that ps shows.
func hidePasswords(args []string) []string {
	kept := make([]string, len(args))
	for i, arg := range args {
		kept[i] = strings.Clone(arg)
	}
	for _, arg := range args {
		if arg == "--" { // what follows belongs to another command
			break
		}
		begin, end := credentialRange(arg)
		bytes := unsafe.Slice(unsafe.StringData(arg), len(arg))
		for j := begin; j < end; j++ {
			bytes[j] = 'x'
		}
	}
	return kept
}

// credentialRange returns the part of arg that may hold credentials: from :// to
// the last @, or to the end if the URL has a password option.
func credentialRange(arg string) (begin, end int) {
	scheme := strings.Index(arg, "://")
	if scheme < 0 {
		return 0, 0
	}
	begin = scheme + len("://")
	if strings.Contains(arg[begin:], "password=") {
		return begin, len(arg)
	}
	return begin, max(begin, strings.LastIndex(arg, "@"))
}
