package connect

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

// writeFile writes text to a new file and returns its path.
func writeFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestURLPrecedence(t *testing.T) {
	both := environment{"WARLOCK_REDIS": "redis://w", "REDIS_URL": "redis://r"}
	for want, client := range map[string]redis.UniversalClient{
		"flag:6379/0": open(t, Source{URL: "redis://flag"}, both),
		"w:6379/0":    open(t, Source{}, both),
		"r:6379/0":    open(t, Source{}, environment{"REDIS_URL": "redis://r"}),
	} {
		if got := describe(client); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// withURL returns a copy of e with WARLOCK_REDIS set to url.
func withURL(e environment, url string) environment {
	with := environment{"WARLOCK_REDIS": url}
	maps.Copy(with, e)
	return with
}

func TestCredentialPrecedence(t *testing.T) {
	user, password := writeFile(t, "file-user\n"), writeFile(t, tricky+"\r\n")
	variables := environment{"WARLOCK_USER": "env-user", "WARLOCK_PASSWORD": tricky}
	files := environment{"WARLOCK_USER_FILE": user, "WARLOCK_PASSWORD_FILE": password}
	both := environment{"WARLOCK_USER": "env-user", "WARLOCK_PASSWORD": "env",
		"WARLOCK_USER_FILE": "/missing", "WARLOCK_PASSWORD_FILE": "/missing"}
	const plain, full, half = "redis://db", "redis://url-user:url@db", "redis://url-user@db"
	for name, c := range map[string]struct {
		source         Source
		env            environment
		user, password string
	}{
		"variables":           {Source{URL: plain}, variables, "env-user", tricky},
		"_FILE variables":     {Source{URL: plain}, files, "file-user", tricky},
		"variable over _FILE": {Source{URL: plain}, both, "env-user", "env"},
		"flags": {
			Source{URL: full, User: "flag-user", UserFile: "/missing", PasswordFile: password},
			both, "flag-user", tricky},
		"file flags": {Source{URL: full, UserFile: user, PasswordFile: password},
			both, "file-user", tricky},
		"--user over --redis":   {Source{URL: full, User: "flag-user"}, nil, "flag-user", "url"},
		"--redis over env":      {Source{URL: full}, both, "url-user", "url"},
		"--redis has only user": {Source{URL: half}, variables, "url-user", tricky},
		"variable over env URL": {Source{}, withURL(variables, full), "env-user", tricky},
		"_FILE over env URL":    {Source{}, withURL(files, full), "file-user", tricky},
		"env URL":               {Source{}, withURL(nil, full), "url-user", "url"},
	} {
		want := "db:6379/0 " + c.user + ":" + c.password
		if got := describe(open(t, c.source, c.env)); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
}

func TestSecretFiles(t *testing.T) {
	for text, want := range map[string]string{
		"pw": "pw", "pw\n\n": "pw", " pw \n": " pw ", tricky + "\n": tricky,
		"p\xe4\n": "p\xe4", // not UTF-8
	} {
		if got, err := secret(writeFile(t, text)); got != want || err != nil {
			t.Errorf("a file of %q: %q, %v", text, got, err)
		}
	}
	for name, file := range map[string]string{
		"no such file": filepath.Join(t.TempDir(), "missing"),
		"a directory":  t.TempDir(),
		"is empty":     writeFile(t, "\n"),
		"is too long":  writeFile(t, secretWord+strings.Repeat("x", maxFileSize)),

		"has more than one line: remove": writeFile(t, secretWord+"\n# rotated in May\n"),
	} {
		got, err := secret(file)
		text := fmt.Sprint(err)
		if got != "" || !strings.Contains(text, name) || strings.Contains(text, secretWord) {
			t.Errorf("%s: %q, %s", name, got, text)
		}
	}
}

// A secret follows changes to its file, and survives the file being replaced.
func TestSecretIsReadAgain(t *testing.T) {
	file := writeFile(t, "old")
	for i, step := range []struct {
		change func() error
		want   string
	}{
		{func() error { return nil }, "old"},
		{func() error { return os.Remove(file) }, "old"},
		{func() error { return os.WriteFile(file, []byte("new"), 0o600) }, "new"},
		{func() error { return os.Truncate(file, 0) }, "new"},
	} {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		if got, err := secret(file); got != step.want || err != nil {
			t.Errorf("step %d: %q, %v; want %q", i, got, err, step.want)
		}
	}
}
