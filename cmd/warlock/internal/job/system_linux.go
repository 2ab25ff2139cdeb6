package job

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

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

// processes lists all processes. It returns nil if /proc is missing, or belongs to another
// PID namespace.
func processes() (all []process) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil
	}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			all = append(all, processOf(pid))
		}
	}
	return all
}

func processOf(pid int) process {
	group, _ := unix.Getpgid(pid)
	session, _ := unix.Getsid(pid)
	return process{pid: pid, group: group, session: session}
}

// read returns a file from p's directory in /proc, or "" if p has gone.
func (p process) read(file string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.pid, file))
	return string(text)
}

// commandLine returns p's arguments, or its name if it has none.
func (p process) commandLine() string {
	args := strings.TrimSpace(strings.ReplaceAll(p.read("cmdline"), "\x00", " "))
	return cmp.Or(args, strings.TrimSpace(p.read("comm")))
}

// children returns p's children. Each of its threads has a list.
func (p process) children() (all []process) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", p.pid))
	for _, thread := range threads {
		for id := range strings.FieldsSeq(p.read("task/" + thread.Name() + "/children")) {
			pid, _ := strconv.Atoi(id)
			all = append(all, processOf(pid))
		}
	}
	return all
}

// parent returns the ID of p's parent, or 0 if p has gone.
func (p process) parent() (pid int) {
	_, afterName, _ := strings.CutLast(p.read("stat"), ")") // the name may contain anything
	var state string
	_, _ = fmt.Sscan(afterName, &state, &pid)
	return pid
}

// hasVariable reports whether p was started with variable, a NAME=VALUE, in its environment.
func (p process) hasVariable(variable string) bool {
	return slices.Contains(strings.Split(p.read("environ"), "\x00"), variable)
}
