package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// printInstructions prints how many CPU instructions the server executes per Lock/Unlock pair.
// Valgrind counts them, so the result does not depend on the machine's load.
func printInstructions(e env, pairs int, out io.Writer) error {
	if _, err := exec.LookPath("valgrind"); err != nil {
		return fmt.Errorf("-instructions needs valgrind: %w", err)
	}
	for _, row := range []struct {
		name    string
		lib     library
		clients int
	}{{"raw", rawCommands, 1}, {"free", mutex, 1}, {"hand-off", mutex, 8}} {
		// The difference of two runs excludes the cost of starting and connecting.
		var totals [2]int
		for i := range totals {
			err := e.scoped(func(e env) (err error) {
				totals[i], err = countInstructions(e, row.lib, row.clients, (i+1)*pairs)
				return err
			})
			if err != nil {
				return err
			}
		}
		fmt.Fprintf(out, "%-10s%8d instructions\n", row.name, (totals[1]-totals[0])/pairs)
	}
	return nil
}

// countInstructions returns the instructions of a server's whole life, during which the clients
// together lock and unlock one key pairs times.
func countInstructions(e env, lib library, clients, pairs int) (total int, err error) {
	file := filepath.Join(e.tb.TempDir(), "callgrind.out")
	valgrind := []string{"valgrind", "--tool=callgrind", "--callgrind-out-file=" + file}
	s := redistest.StartUnder(e.tb, valgrind, "--hz", "1") // minimizes background work
	e.addrs = []string{s.Addr}
	var lockers []locker
	for range clients {
		lockers = append(lockers, lib.connect(e)("counted"))
	}
	err = parallel(e, clients, func(_ context.Context, i int) (err error) {
		for n := i; n < pairs && err == nil; n += clients {
			err = lockers[i].cycle(e.ctx) // no deadline: the number of pairs is up to the user
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	s.ShutDown() // valgrind writes nothing if it is killed
	counts, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	_, line, _ := strings.Cut(string(counts), "\ntotals: ")
	if _, err := fmt.Sscan(line, &total); err != nil {
		return 0, fmt.Errorf("reading callgrind's total: %w", err)
	}
	return total, nil
}
