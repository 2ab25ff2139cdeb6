package main

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A timer is a timerfd. It keeps the descriptor because File.Fd may switch to blocking mode.
type timer struct {
	fd   int
	file *os.File
}

var timers = sync.Pool{New: func() any {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		panic(err)
	}
	return &timer{fd, os.NewFile(uintptr(fd), "timerfd")}
}}

// sleep is a precise time.Sleep. Go's timers can be a millisecond late, depending on what else
// wakes the process. A timerfd is not, and unlike nanosleep it does not block a thread.
func sleep(d time.Duration) {
	if d <= 0 {
		return
	}
	t := timers.Get().(*timer)
	defer timers.Put(t)
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}
	if err := unix.TimerfdSettime(t.fd, 0, &spec, nil); err != nil {
		panic(err)
	}
	var expirations [8]byte
	if _, err := t.file.Read(expirations[:]); err != nil {
		panic(err)
	}
}
