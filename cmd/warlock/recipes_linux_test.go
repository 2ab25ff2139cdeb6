package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// recipe returns the recipe from docs/cli.md under the given heading, adapted to use s and,
// instead of /usr/local/bin, dir. It installs script there under the name job.
func recipe(t *testing.T, s *redistest.Server, heading, job, script string) (text, dir string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ = strings.Cut(string(page), "\n### "+heading)
	_, text, _ = strings.Cut(text, "```")
	_, text, _ = strings.Cut(text, "\n") // after the language
	text, _, _ = strings.Cut(text, "```")
	const elsewhere = "redis://redis.internal:6379"
	if !strings.Contains(text, "WARLOCK_REDIS="+elsewhere+"\n") {
		t.Fatalf("the recipe does not set WARLOCK_REDIS:\n%s", text)
	}
	dir = install(t)
	writeProgram(t, filepath.Join(dir, job), "#!/bin/sh\n"+script)
	// A short lease would make the test depend on the machine's speed.
	return strings.NewReplacer(elsewhere, "redis://"+s.Addr+"?read_timeout=1m",
		"/usr/local/bin", dir, " -- ", " --ttl 10m -- ").Replace(text), dir
}

// Cron passes a job the crontab's variables and little else.
func TestRecipeForCron(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	text, _ := recipe(t, s, "Cron", "report", "echo reported")
	var env []string
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "*") {
			env = append(env, line)
			continue
		}
		job := regexp.MustCompile(`^(\S+\s+){5}`).ReplaceAllString(line, "")
		cmd := exec.Command("/bin/sh", "-c", job)
		cmd.Env = append(env, "HOME=/", "LOGNAME=root", "SHELL=/bin/sh", "PATH=/usr/bin:/bin")
		p := child.Start(t, cmd)
		p.Await("reported\n")
		p.WantExit(0)
	}
	if inspect(t, s, "lock:report").Holders == nil {
		t.Error("the lock was released at once, so a late machine would run the job again")
	}
}

// The job hangs in a step with a process group or a session of its own, which timeout(1) alone
// would miss.
func TestRecipeForAJobThatHangs(t *testing.T) {
	for _, launcher := range []string{"timeout 1000", "setsid -w"} {
		t.Run(launcher, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			text, dir := recipe(t, s, "A job that may hang", "backup",
				launcher+" "+parentAndChild+"; echo done")
			cmd := exec.Command("/bin/sh", "-ec", strings.Replace(text, "timeout --kill-after 30s",
				"exec timeout --kill-after 10m", 1))
			cmd.Dir = dir
			cmd.Env = []string{"PATH=" + dir + ":/usr/bin:/bin"}
			p := child.Start(t, cmd)
			_, step := pids(t, p)
			p.Signal(syscall.SIGALRM) // tells timeout(1) that the time is up
			p.WantExit(124)
			waitGone(t, step)
		})
	}
}

func TestRecipeForCI(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	text, dir := recipe(t, s, "A deploy lock", "deploy.sh", `echo "as $WARLOCK_ID"`)
	cmd := exec.Command("/bin/sh", "-ec", text)
	cmd.Dir = dir
	cmd.Env = []string{
		"PATH=" + dir + ":/usr/bin:/bin", "CI_JOB_ID=9007199254740991",
		"CI_JOB_URL=https://gitlab.example.com/" + strings.Repeat("group/", 10) +
			"-/jobs/9007199254740991",
	}
	p := child.Start(t, cmd)
	p.WantExit(0)
	p.Await("/ci-9007199254740991\n")
}

// A leader that is stopped with TERM, as systemd does it, must not count as failed.
func TestRecipeForSystemd(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	text, _ := recipe(t, s, "A leader", "reports", "echo leading; exec sleep 1000")
	unit := make(map[string][]string)
	for _, m := range regexp.MustCompile(`(?m)^(\w+)=(.*)$`).FindAllStringSubmatch(text, -1) {
		unit[m[1]] = append(unit[m[1]], strings.Fields(m[2])...)
	}
	for _, target := range unit["After"] { // After orders a unit but does not start it
		if !slices.Contains(unit["Wants"], target) {
			t.Errorf("Wants does not include %s", target)
		}
	}
	host, _ := os.Hostname()
	line := strings.Split(strings.ReplaceAll(strings.Join(unit["ExecStart"], " "), "%H", host), " ")
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env = append(unit["Environment"], "PATH=/usr/bin:/bin")
	p := child.Start(t, cmd)
	p.Await("leading")
	p.Signal(syscall.SIGTERM)
	status := strconv.Itoa(p.Wait())
	if !slices.Contains(append(unit["SuccessExitStatus"], "0"), status) {
		t.Errorf("the unit fails with status %s", status)
	}
}
