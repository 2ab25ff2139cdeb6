package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/safe"
)

// isFree reports whether a lock has neither holders nor waiters.
func isFree(s warlock.Status) bool { return s.Mode == warlock.ModeFree && len(s.Waiting) == 0 }

// patternHint returns a hint if s is free and its key has a *, and otherwise "". Such a key is
// legal, but the user may conclude that all matching locks are free. The other characters of a
// pattern are common in real keys, such as URLs. An ellipsis also stands for other text.
func patternHint(s warlock.Status) string {
	if isFree(s) && strings.Contains(s.Key, "…") {
		return "ls shortens long keys in a terminal: to see them, use warlock ls | cat"
	}
	if !isFree(s) || !strings.Contains(s.Key, "*") {
		return ""
	}
	args := shellQuote(s.Key)
	if strings.HasPrefix(s.Key, "-") {
		args = "-- " + args
	}
	return "KEY is taken literally: to list matching locks, use warlock ls " + args
}

// printPatternHint prints the patternHint of s, if it has one.
func printPatternHint(out io.Writer, s warlock.Status) {
	if hint := patternHint(s); hint != "" {
		fmt.Fprintln(out, "warlock:", hint)
	}
}

// withPatternHint returns text, followed by the patternHint of s if it has one.
func withPatternHint(text string, s warlock.Status) string {
	if hint := patternHint(s); hint != "" {
		return text + "; " + hint
	}
	return text
}

// shellQuote returns text as one word for a shell. It escapes text that is unsafe for a terminal.
func shellQuote(text string) string {
	if safe.IsPrintable(text) {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	var escaped strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&escaped, `\%03o`, b) // shells disagree on where a \x escape ends
		} else {
			escaped.WriteByte(b)
		}
	}
	return "$'" + escaped.String() + "'"
}
