package main

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func words(text string) string { return strings.Join(strings.Fields(text), " ") }

// renderedManual returns the words of the page for root, as mandoc shows them.
func renderedManual(t *testing.T, root *cobra.Command) string {
	t.Helper()
	redistest.Require(t, "mandoc")
	var source strings.Builder
	if err := writeManual(&source, root); err != nil {
		t.Fatal(err)
	}
	mandoc := exec.CommandContext(t.Context(), "mandoc", "-T", "utf8", "-O", "width=1000")
	mandoc.Stdin = strings.NewReader(source.String())
	out, err := mandoc.Output()
	if err != nil {
		t.Fatal(err)
	}
	return words(regexp.MustCompile(".\b").ReplaceAllString(string(out), "")) // b\bb is bold
}

// The page has every help text word for word, although Markdown and roff lie between them.
func TestManualIsComplete(t *testing.T) {
	root := newRoot(newSettings())
	root.Long += "\n\n*a* _b_ `c` <d> [e](f) &amp; \\fB\n.SH NOT\n'br\n# g"
	page := renderedManual(t, root)
	texts := []string{root.Short, root.Long, manualConnecting}
	addFlag := func(f *pflag.Flag) {
		if value, usage := pflag.UnquoteUsage(f); !f.Hidden {
			texts = append(texts, "--"+f.Name+" "+value+" "+usage)
		}
	}
	root.PersistentFlags().VisitAll(addFlag)
	for _, cmd := range root.Commands() {
		texts = append(texts, cmd.Use+" "+cmd.Long, cmd.Example)
		cmd.LocalNonPersistentFlags().VisitAll(addFlag)
	}
	for _, item := range slices.Concat(manualStatuses, manualVariables) {
		texts = append(texts, item.term+" "+item.text)
	}
	for _, text := range texts {
		if !strings.Contains(page, words(text)) {
			t.Errorf("the manual lacks %q", text)
		}
	}
}
