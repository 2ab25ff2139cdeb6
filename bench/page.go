package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A line of the README's table is one figure of each system in one case.
type line struct {
	name   string // of the case
	what   string // names the figure
	figure func(measurement) float64
	ours   string // the system in the column of warlock
}

// lines are in the order of the table.
var lines = []line{
	{uncontended, "locks/s", rate, ours},
	{uncontendedPlain, "locks/s", rate, ours},
	{uncontendedTimed, "locks/s", rate, ours},
	{oneProcess, "locks/s", rate, ours},
	{oneProcess, "locks/s", rate, reading.name},
	{relock, "locks/s", rate, retained.name},
	{manyKeys, "locks/s", rate, keyed.name},
	{hotKeys, "locks/s", rate, retainedKeyed.name},
	{clients(8), "locks/s", rate, ours},
	{clients(8), "Jain's index", jainIndex, ours},
	{clients(128), "locks/s", rate, ours},
	{clients(128), "Jain's index", jainIndex, ours},
	{clients(128), "commands each", commands, ours},
	{handOver, "median ms", p50, ours},
	{ofPermits, "turns/s", rate, semaphore.name},
	{ofPermits, "Jain's index", jainIndex, semaphore.name},
	{ofPermits, "99 % ms", p99, semaphore.name},
	{ofPermits, "commands each", commands, semaphore.name},
	{idleTaken, "median ms", p50, retained.name},
	{park, "commands/s", commandsPerSecond, ours},
	{killed, "99 % ms", p99, ours},
	{manyHeld, "bytes each", bytesEach, keyed.name},
	{manyHeld, "commands/s", commandsPerSecond, keyed.name},
	{manyAtOnce, "median ms", p50, keyed.name},
	{replicated, "median ms", p50, ours},
	{replicated, "median ms", p50, durable[1].name},
	{replicated, "median ms", p50, durable[2].name},
	{quorumAlone(3), "locks/s", rate, ours},
	{quorumAlone(5), "locks/s", rate, ours},
	{quorumClients(3), "locks/s", rate, ours},
	{quorumClients(3), "Jain's index", jainIndex, ours},
	{quorumFrozen, "median ms", p50, ours},
	{quorumHandOver, "median ms", p50, ours},
}

// page returns the README's table, and how it was made.
func (r *report) page() string {
	var b strings.Builder
	row := func(cells []string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	peers := append([]system{raw}, systems[1:]...)
	head := []string{"case", "figure", "warlock"}
	for _, peer := range peers {
		head = append(head, peer.name)
	}
	row(head)
	row(strings.Split(strings.Repeat("---,", len(head)-1)+"---", ","))
	for _, l := range lines {
		measured := r.find(l.name, l.ours)
		if measured == nil {
			continue
		}
		name := l.name + strings.TrimPrefix(l.ours, ours) // such as "one process, RLock"
		cells := []string{name, l.what, number(l.figure(measured.Median))}
		for _, peer := range peers {
			cell := ""
			if res := r.find(l.name, peer.name); res != nil {
				cell = number(l.figure(res.Median))
			}
			cells = append(cells, cell)
		}
		row(cells)
	}
	return b.String() + "\n" + r.made()
}

const (
	begin = "<!-- results -->"
	end   = "<!-- /results -->"
)

// writePage writes the table into the README beside the folder of results, between the
// markers. It fails if that README has no markers.
func (r *report) writePage(dir string) error {
	readme := filepath.Join(filepath.Dir(filepath.Clean(dir)), "README.md")
	old, err := os.ReadFile(readme)
	if os.IsNotExist(err) {
		return nil
	} else if err != nil {
		return err
	}
	head, rest, ok1 := bytes.Cut(old, []byte(begin))
	_, tail, ok2 := bytes.Cut(rest, []byte(end))
	if !ok1 || !ok2 {
		return fmt.Errorf("%s: the markers %s and %s are missing", readme, begin, end)
	}
	updated := fmt.Appendf(nil, "%s%s\n%s\n%s%s", head, begin, r.page(), end, tail)
	return os.WriteFile(readme, updated, 0o644)
}
