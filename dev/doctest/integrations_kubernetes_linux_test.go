package doctest

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An image is a directory with the programs and the Secret that the containers
// in integrations.md use.
type image struct {
	dir    string
	server *redistest.Server
}

func newImage(t *testing.T) image {
	t.Helper()
	i := image{t.TempDir(), redistest.Start(t)}
	binary := filepath.Join(i.dir, "warlock")
	run(t, "go", "build", "-C", root+"cmd/warlock", "-ldflags=-w", "-o", binary, ".")
	for program, script := range map[string]string{
		"report": "echo reported", "reports": "echo leading; exec sleep 1000",
	} {
		script = "#!/bin/sh\n" + script
		fatalIf(t, os.WriteFile(filepath.Join(i.dir, program), []byte(script), 0o700))
	}
	fatalIf(t, os.WriteFile(filepath.Join(i.dir, "password"), []byte("secret\n"), 0o600))
	return i
}

// container returns the command that the page's manifest of that kind would run.
func (i image) container(t *testing.T, kind string) *exec.Cmd {
	t.Helper()
	manifest := find(t, read(t, docs+"integrations.md"), "(?s)```yaml\n([^`]*kind: "+kind+"\n[^`]*)```")
	var words []string
	fatalIf(t, json.Unmarshal([]byte(find(t, manifest, `(?s)command: (\[.*?\])`)), &words))
	cmd := exec.CommandContext(t.Context(), filepath.Join(i.dir, words[0]), words[1:]...)
	cmd.Env = []string{"PATH=" + i.dir + ":/usr/bin:/bin"}
	variable := regexp.MustCompile(`{name: (\w+), value: "?([^"}]*)"?}`)
	for _, m := range variable.FindAllStringSubmatch(manifest, -1) {
		value := strings.ReplaceAll(m[2], "/redis/", i.dir+"/")
		if m[1] == "WARLOCK_REDIS" { // the test server has no TLS
			value = "redis://" + i.server.Addr
		}
		cmd.Env = append(cmd.Env, m[1]+"="+value)
	}
	return cmd
}

func TestKubernetes(t *testing.T) {
	i := newImage(t)
	t.Run("CronJob", i.runCronJob)
	t.Run("Deployment", i.runDeployment)
}

// runCronJob starts the job in two clusters and checks that only one runs it.
func (i image) runCronJob(t *testing.T) {
	out, err := i.container(t, "CronJob").Output()
	if string(out) != "reported\n" || err != nil {
		t.Errorf("the first cluster prints %q: %v", out, err)
	}
	out, err = i.container(t, "CronJob").Output()
	if len(out) > 0 || err != nil {
		t.Errorf("the second cluster prints %q: %v", out, err)
	}
}

// runDeployment starts two pods, stops the active one, and expects a takeover.
func (i image) runDeployment(t *testing.T) {
	first := child.Start(t, i.container(t, "Deployment"))
	first.Await("leading")
	second := child.Start(t, i.container(t, "Deployment"))
	redistest.Eventually(t, func() bool {
		return len(locktest.Inspect(t, i.server.Admin, "lock:leader:reports").Waiting) > 0
	}, "the second pod waits")
	if second.Stdout() != "" {
		t.Error("both pods are active")
	}
	first.Signal(syscall.SIGTERM)
	first.Wait()
	second.Await("leading")
	second.Signal(syscall.SIGTERM)
	second.Wait()
}
