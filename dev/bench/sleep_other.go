//go:build !linux

package main

import "time"

// sleep may be late by a millisecond or more. The reported PING time shows the effect.
func sleep(d time.Duration) { time.Sleep(d) }
