//go:build unix

package main

import (
	"syscall"
	"time"
)

// cpuTime returns the user and system time of this process, which excludes servers and relays.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		panic(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
