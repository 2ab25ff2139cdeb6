package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// This file counts what a Lock and Unlock cost the server: the instructions that its
// processor runs. Valgrind counts them, so the result does not depend on the machine, nor
// on what else runs there.

// instructionCases are the cases in which instructions are counted.
var instructionCases = []struct {
	name    string
	sys     system
	clients int // each locks the same key
}{
	{"raw", raw, 1},
	{"free", systems[0], 1},
	{"hand-off", systems[0], 8},
}

// printInstructions prints the instructions of each case for one Lock and Unlock.
func (b *bench) printInstructions(to io.Writer, pairs int) error {
	for _, c := range instructionCases {
		// The difference leaves out what the server does at its start, and for a new client.
		once, err := b.instructions(c.sys, c.clients, pairs)
		if err != nil {
			return err
		}
		twice, err := b.instructions(c.sys, c.clients, 2*pairs)
		if err != nil {
			return err
		}
		fmt.Fprintf(to, "%-10s%8d instructions\n", c.name, (twice-once)/pairs)
	}
	return nil
}

// instructions returns how many instructions a server runs from its start to its
// end, while so many clients lock and unlock one key so many times in all.
func (b *bench) instructions(sys system, clients, pairs int) (n int, err error) {
	if _, err := exec.LookPath("valgrind"); err != nil {
		return 0, fmt.Errorf("there is no valgrind in PATH: install it: %w", err)
	}
	bed := new(redistest.Testbed)
	defer bed.Stop()
	broke := redistest.Catch(func() {
		out := filepath.Join(bed.TempDir(), "callgrind.out")
		by := []string{"valgrind", "--tool=callgrind", "--callgrind-out-file=" + out}
		on := *b
		on.server = redistest.StartBy(bed, by, "--hz", "1") // what it does by the clock costs least then
		if err = on.lockInTurn(sys, clients, pairs); err != nil {
			return
		}
		on.server.ShutDown() // valgrind writes no counts if it is killed
		n, err = readTotal(out)
	})
	return n, firstOf(broke, err)
}

// lockInTurn has so many clients of sys lock and unlock one key, so many times in all. An
// interrupt ends it with an error.
func (b *bench) lockInTurn(sys system, clients, pairs int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	errs := make([]error, clients)
	var group sync.WaitGroup
	for i := range errs {
		c, err := sys.connect(b.setup(new(wire)))
		if err != nil {
			return err
		}
		defer c.close()
		group.Go(func() {
			l := c.locker("counted")
			for n := i; n < pairs && errs[i] == nil; n += clients {
				if errs[i] = l.lock(ctx); errs[i] == nil {
					errs[i] = l.unlock()
				}
			}
		})
	}
	group.Wait()
	return firstOf(errs...)
}

// readTotal returns the count of all instructions in a file of callgrind.
func readTotal(name string) (int, error) {
	f, err := os.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if total, ok := strings.CutPrefix(lines.Text(), "totals: "); ok {
			return strconv.Atoi(total)
		}
	}
	return 0, fmt.Errorf("%s has no total", name)
}
