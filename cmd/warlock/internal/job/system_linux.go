package job

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// procAttr makes the kernel kill the command when the thread that started it
// exits, which covers the case that both this process and the guard are killed.
func procAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// nameProcess sets the name that ps and pkill see, to distinguish the guard from warlock.
// PR_SET_NAME would rename only the calling thread, which need not be the main one.
func nameProcess(name string) { _ = os.WriteFile("/proc/self/comm", []byte(name), 0) }

// executable returns a path to this program that stays valid even if the file has
// been deleted or replaced.
func executable() (string, error) {
	const path = "/proc/self/exe"
	if _, err := os.Stat(path); err != nil { // there is no /proc
		return os.Executable()
	}
	return path, nil
}

// A process is an entry in the process table.
type process struct {
	name               string
	pid, parent, group int
	running            bool // false for a zombie
}

// processes reads the process table from /proc. It returns nil if that fails.
func processes() (all []process) {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range stats {
		stat, _ := os.ReadFile(path)
		name := strings.LastIndex(string(stat), ")")    // the name may contain spaces
		fields := strings.Fields(string(stat[name+1:])) // state, parent, group
		if len(fields) < 3 {
			continue
		}
		p := process{running: fields[0] != "Z" && fields[0] != "X"}
		_, p.name, _ = strings.Cut(string(stat[:name]), "(")
		p.pid, _ = strconv.Atoi(filepath.Base(filepath.Dir(path)))
		p.parent, _ = strconv.Atoi(fields[1])
		p.group, _ = strconv.Atoi(fields[2])
		all = append(all, p)
	}
	return all
}

// findLeftovers returns the running processes in group. Zombies do not count,
// since they stay forever if a container's PID 1 does not reap them.
func findLeftovers(group int) leftovers {
	if unix.Kill(-group, 0) == unix.ESRCH {
		return leftovers{}
	}
	all := processes()
	if all == nil { // without /proc, use a placeholder for which wait just sleeps
		all = []process{{name: "process group", pid: -group, group: group, running: true}}
	}
	running := slices.DeleteFunc(all, func(p process) bool {
		return !p.running || p.group != group
	})
	if len(running) == 0 {
		return leftovers{}
	}
	var names []string
	for i, p := range running {
		if i == maxNamed {
			names = append(names, fmt.Sprintf("%d more", len(running)-i))
			break
		}
		names = append(names, fmt.Sprintf("%s (%d)", p.name, p.pid))
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for _, p := range running {
			p.wait()
		}
	}()
	return leftovers{strings.Join(names, ", "), ended}
}

// maxNamed limits how many leftover processes are listed by name.
const maxNamed = 5

// wait blocks until p, which need not be a child, has exited. If pidfd_open
// fails, it sleeps for a second instead.
func (p process) wait() {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == unix.ESRCH {
		return
	}
	if err != nil {
		time.Sleep(time.Second)
		return
	}
	defer unix.Close(fd)
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		if err != unix.EINTR {
			return
		}
	}
}

// childGroups returns the process groups led by children of parent, other than except.
func childGroups(parent, except int) (groups []int) {
	for _, p := range processes() {
		if p.parent == parent && p.pid == p.group && p.pid != except {
			groups = append(groups, p.pid)
		}
	}
	return groups
}

// findEscaped returns the running processes outside group that are in known, or descend
// from a process in group or known. timeout(1), for example, starts its own group.
func findEscaped(group int, known []int) (escaped []int) {
	all, found := processes(), make(map[int]bool)
	for _, pid := range known {
		found[pid] = true
	}
	inGroup := make(map[int]bool)
	for before := -1; len(found)+len(inGroup) > before; {
		before = len(found) + len(inGroup)
		for _, p := range all {
			switch {
			case p.group == group:
				inGroup[p.pid] = true
			case inGroup[p.parent] || found[p.parent]:
				found[p.pid] = true
			}
		}
	}
	for _, p := range all {
		if p.running && found[p.pid] {
			escaped = append(escaped, p.pid)
		}
	}
	return escaped
}

// parentOf returns the parent of a process, or 0.
func parentOf(pid int) int {
	for _, p := range processes() {
		if p.pid == pid {
			return p.parent
		}
	}
	return 0
}
