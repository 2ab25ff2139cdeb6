package main

import (
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// endSignals are the signals that ask a program to exit, without a core dump.
var endSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}

var (
	initSignals = make(chan os.Signal, 1)
	watchInit   sync.Once
)

// exitAsInit makes signals, instead of those of earlier calls, end process 1 with status
// 128 + n. Any other process dies of them. Process 1 cannot, so Go would exit with status 2.
// A command that handles signals itself passes the others, or none.
func exitAsInit(signals ...os.Signal) {
	if os.Getpid() != 1 {
		return
	}
	watchInit.Do(func() {
		go func() { os.Exit(exitSignal + int((<-initSignals).(syscall.Signal))) }()
	})
	signal.Stop(initSignals)
	notify(initSignals, signals)
}

// notify relays signals to c, except those that were ignored at startup, which
// the command should ignore too. Go can detect that only for HUP and INT.
func notify(c chan os.Signal, signals []os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			signal.Notify(c, s)
		}
	}
}

// brokenPipes is never read.
var brokenPipes = make(chan os.Signal, 1)

// surviveBrokenPipes makes a write to a closed standard output or error fail, instead of
// killing this process. It catches SIGPIPE, because a child would inherit ignoring it.
func surviveBrokenPipes() { signal.Notify(brokenPipes, syscall.SIGPIPE) }
