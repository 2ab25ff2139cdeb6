package job

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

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

// adoptOrphans makes this process, instead of PID 1, the parent of its orphaned descendants.
func adoptOrphans() { _ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }

// processes reads the process table. It returns nil if /proc is missing, or belongs to another
// PID namespace.
func processes() (all []process) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil
	}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		head, tail, _ := strings.CutLast(string(stat), ")") // the name may contain anything
		p, state := process{pid: pid}, ""
		_, p.name, _ = strings.Cut(head, "(")
		if _, err := fmt.Sscan(tail, &state, &p.parent, &p.group, &p.session); err == nil {
			all = append(all, p)
		}
	}
	return all
}

// hasVariable reports whether p was started with variable, a NAME=VALUE, in its environment.
func (p process) hasVariable(variable string) bool {
	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.pid))
	return slices.Contains(strings.Split(string(environment), "\x00"), variable)
}
