//go:build !unix

package main

import "time"

// cpuTime is only measured on Unix.
func cpuTime() time.Duration { return 0 }
