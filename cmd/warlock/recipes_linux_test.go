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

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// recipe returns a recipe of the page, in which Redis is at s, and the programs of
// /usr/local/bin are in a folder of the test. The job among them is a script.
func recipe(t *testing.T, s *redistest.Server, language, job, script string) (text, dir string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	_, recipes, _ := strings.Cut(string(page), "\n## Recipes\n")
	_, text, _ = strings.Cut(recipes, "```"+language+"\n")
	text, _, _ = strings.Cut(text, "```")
	const elsewhere = "redis://redis.internal:6379"
	if !strings.Contains(text, "WARLOCK_REDIS="+elsewhere+"\n") {
		t.Fatalf("the recipe does not say where Redis is:\n%s", text)
	}
	dir = t.TempDir()
	if err := os.Symlink(binary, filepath.Join(dir, "warlock")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, job), []byte("#!/bin/sh\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer(elsewhere, "redis://"+s.Addr, "/usr/local/bin", dir).Replace(text), dir
}

// Cron gives a job the variables of the crontab, and few others.
func TestRecipeForCron(t *testing.T) {
	s := redistest.Start(t)
	text, _ := recipe(t, s, "crontab", "report", "echo reported")
	var env []string
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "*") {
			env = append(env, line)
			continue
		}
		job := regexp.MustCompile(`^(\S+\s+){5}`).ReplaceAllString(line, "")
		for _, output := range []string{"reported\n", ""} { // the second machine comes too late
			cmd := exec.Command("/bin/sh", "-c", job)
			cmd.Env = append(env, "HOME=/", "LOGNAME=root", "SHELL=/bin/sh", "PATH=/usr/bin:/bin")
			p := begin(t, cmd)
			<-p.ended
			if p.out.String() != output {
				t.Errorf("%s\nwrites %q, want %q", job, p.out, output)
			}
		}
	}
	if status(t, s, "cron:report").Holders == nil {
		t.Error("the lock is free at once")
	}
}

func TestRecipeForCI(t *testing.T) {
	s := redistest.Start(t)
	text, dir := recipe(t, s, "sh", "deploy.sh", `echo "as $WARLOCK_ID"`)
	cmd := exec.Command("/bin/sh", "-ec", text)
	cmd.Dir = dir
	cmd.Env = []string{
		"PATH=" + dir + ":/usr/bin:/bin", "CI_JOB_ID=9007199254740991",
		"CI_JOB_URL=https://gitlab.example.com/" + strings.Repeat("group/", 10) + "-/jobs/9007199254740991",
	}
	p := begin(t, cmd)
	p.ends(0)
	p.says("/ci-9007199254740991\n")
}

// The unit is started, leads, and is stopped by TERM, as systemd does. It has not failed
// then.
func TestRecipeForSystemd(t *testing.T) {
	s := redistest.Start(t)
	text, _ := recipe(t, s, "ini", "reports", "echo leading; exec sleep 1000")
	unit := make(map[string][]string)
	for _, m := range regexp.MustCompile(`(?m)^(\w+)=(.*)$`).FindAllStringSubmatch(text, -1) {
		unit[m[1]] = append(unit[m[1]], strings.Fields(m[2])...)
	}
	for _, target := range unit["After"] { // which waits only for what is started
		if !slices.Contains(unit["Wants"], target) {
			t.Errorf("the unit does not want %s", target)
		}
	}
	host, _ := os.Hostname()
	line := strings.Split(strings.ReplaceAll(strings.Join(unit["ExecStart"], " "), "%H", host), " ")
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env = append(unit["Environment"], "PATH=/usr/bin:/bin")
	p := begin(t, cmd)
	p.says("leading")
	if err := p.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	<-p.ended
	if !slices.Contains(append(unit["SuccessExitStatus"], "0"), strconv.Itoa(p.status)) {
		t.Errorf("the unit fails with status %d", p.status)
	}
}
