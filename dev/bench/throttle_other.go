//go:build !unix

package main

import "github.com/warlock-go/warlock/internal/test/redistest"

// Only Unix can suspend a process with a signal.
const canThrottle = false

func throttle(redistest.TB, *redistest.Server) {}

func throttleIfChild() {}
