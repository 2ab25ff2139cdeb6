package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The directive on the last line of a completion.
const (
	noFiles = ":4\n" // cobra.ShellCompDirectiveNoFileComp
	files   = ":0\n" // cobra.ShellCompDirectiveDefault
)

// wantCompletion checks how the last word is completed.
func wantCompletion(t *testing.T, s *redistest.Server, words, last, want string) *call {
	t.Helper()
	c := begin(t, s, "__complete "+words, last).wait(0)
	c.wrote(want, "Completion ended with directive: …\n")
	return c
}

func TestKeysComplete(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		for _, key := range []string{
			"invoice:42", "invoice:43", "inventory", "other",
			"in*", "in[v]", `in\`, "in\x1b", "in\tb", "-in", "in x",
		} {
			warlock.NewMutex(client, key, longTTL).Lock()
		}
		for prefix, want := range map[string]string{
			"inv": "inventory\ninvoice:42\ninvoice:43\n", "invoice:4": "invoice:42\ninvoice:43\n",
			"in*": "in*\n", "in[": "in[v]\n", `in\`: "in\\\n", "in?": "", "none": "",
			"": "in x\nin*\nin[v]\nin\\\ninventory\ninvoice:42\ninvoice:43\nother\n",
		} {
			wantCompletion(t, s, "top", prefix, want+noFiles)
		}
		for i := range maxCompletions + 1 {
			warlock.NewMutex(client, fmt.Sprint("many:", i), longTTL).Lock()
		}
		wantCompletion(t, s, "top", "many", strings.Repeat("many:…\n", maxCompletions)+noFiles)
	})
}

func TestCompletionIsSilent(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		wantCompletion(t, s, "--redis=http://x top", "x", noFiles)
		s.Pause()
		wantCompletion(t, s, "top", "x", noFiles).after(time.Second)
		s.Kill()
		wantCompletion(t, s, "top", "x", noFiles)
	})
}

// The words after -- belong to another command. Only os.Args shows where they begin.
func TestNoKeysAfterDashes(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "invoice:42", "o")
	for _, words := range [][]string{{"k", "--", ""}, {"k", "--", "true", ""}} {
		p := child.Start(t, command(s, append([]string{"__complete", "run"}, words...)...))
		p.WantExit(0)
		if p.Stdout() != files {
			t.Errorf("%q: %q, want %q", words, p.Stdout(), files)
		}
	}
}
