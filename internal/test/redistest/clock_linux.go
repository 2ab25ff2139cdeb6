package redistest

import (
	_ "embed"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

//go:embed testdata/clock.c
var clockSource string

// StartWithClock starts a real server whose wall clock is controlled by SetClock
// and StopClock. It preloads a library, so it needs Linux and a C compiler.
func StartWithClock(tb TB, args ...string) *Server {
	tb.Helper()
	s := &Server{tb: tb, args: args}
	s.preloadClock()
	s.start()
	return s
}

// SetClock makes a real server's clock run offset ahead of the bubble's clock
// or, outside a bubble and in whole seconds, ahead of the machine's.
func (s *Server) SetClock(offset time.Duration) {
	if s.virtual != nil {
		s.virtual.current().(*lockstep).setOffset(offset)
		return
	}
	binary.NativeEndian.PutUint64(s.clock, uint64(offset/time.Second))
	binary.NativeEndian.PutUint64(s.clock[8:], 0)
}

// StopClock freezes the clock of a server from StartWithClock at the given
// time, truncated to microseconds.
func (s *Server) StopClock(at time.Time) {
	binary.NativeEndian.PutUint64(s.clock[8:], uint64(at.UnixMicro()))
}

func requireClock(tb TB) {
	tb.Helper()
	Require(tb, "gcc")
}

// preloadClock configures s to start with clock.c. The library and its settings
// are passed as unlinked open files, so nothing is left on disk.
func (s *Server) preloadClock() {
	s.tb.Helper()
	requireClock(s.tb)
	library, err := clockLibrary()
	if err != nil {
		s.tb.Fatal(err)
	}
	settings, err := os.CreateTemp("", "warlock-clock-")
	if err != nil {
		s.tb.Fatal(err)
	}
	defer os.Remove(settings.Name())
	s.tb.Cleanup(func() { _ = settings.Close() })
	const size = 16 // sizeof(struct setting)
	if err := settings.Truncate(size); err != nil {
		s.tb.Fatal(err)
	}
	const readWrite = syscall.PROT_READ | syscall.PROT_WRITE
	s.clock, err = syscall.Mmap(int(settings.Fd()), 0, size, readWrite, syscall.MAP_SHARED)
	if err != nil {
		s.tb.Fatal(err)
	}
	s.tb.Cleanup(func() { _ = syscall.Munmap(s.clock) })
	s.files = []*os.File{library, settings}
	// jemalloc's thread sleeps until a time on the wall clock, so it spins if that is behind.
	s.args = slices.Concat(s.args, []string{"--jemalloc-bg-thread", "no"})
	s.env = []string{"LD_PRELOAD=/proc/self/fd/3", "REDISTEST_CLOCK=/proc/self/fd/4"}
}

var clockLibrary = sync.OnceValues(func() (*os.File, error) {
	dir, err := os.MkdirTemp("", "warlock-clock-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	library := filepath.Join(dir, "clock.so")
	gcc := exec.Command("gcc", "-shared", "-fPIC", "-O1", "-o", library, "-x", "c", "-", "-ldl")
	gcc.Stdin = strings.NewReader(clockSource)
	if out, err := gcc.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("gcc: %w\n%s", err, out)
	}
	return os.Open(library)
})
