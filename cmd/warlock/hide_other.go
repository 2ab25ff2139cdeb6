//go:build !unix

package main

// hidePasswords returns args unchanged. On this system, use a password file.
func hidePasswords(args []string) []string { return args }
