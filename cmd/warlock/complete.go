package main

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
)

// maxCompletions limits the number of keys offered to the shell.
const maxCompletions = 100

// completionTimeout bounds the search for keys. Tests with a real shell raise it.
var completionTimeout = time.Second

// completeKeys returns a function that completes lock keys. It offers nothing if Redis is
// unreachable. Words after -- belong to another command and are left to the shell.
func completeKeys(s *settings) cobra.CompletionFunc {
	return func(
		cmd *cobra.Command, args []string, prefix string,
	) ([]cobra.Completion, cobra.ShellCompDirective) {
		if isAfterDashes(cmd, args) {
			return nil, cobra.ShellCompDirectiveDefault
		}
		client, err := s.client()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		defer connect.Close(client)
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		var keys []string
		for status, err := range warlock.List(ctx, client, escapeGlob(prefix)+"*") {
			if err == nil && shouldOffer(status.Key, args) {
				keys = append(keys, status.Key)
			}
			if len(keys) == maxCompletions {
				break
			}
		}
		slices.Sort(keys)
		return keys, cobra.ShellCompDirectiveNoFileComp
	}
}

// completeKey is like completeKeys, but completes only the first argument.
func completeKey(s *settings) cobra.CompletionFunc {
	keys := completeKeys(s)
	return func(
		cmd *cobra.Command, args []string, prefix string,
	) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return keys(cmd, args, prefix)
	}
}

// isAfterDashes reports whether the word being completed follows --. During
// completion cobra appends its own -- to args, which must not count.
func isAfterDashes(cmd *cobra.Command, args []string) bool {
	return cmd.ArgsLenAtDash() < len(args) || slices.Contains(os.Args, "--")
}

// shouldOffer rejects keys that are already in args, and keys that a shell or
// terminal could misinterpret.
func shouldOffer(key string, args []string) bool {
	odd := func(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar }
	return !slices.Contains(args, key) && !strings.ContainsFunc(key, odd) &&
		!strings.HasPrefix(key, "-") && !strings.HasPrefix(key, "_activeHelp_")
}

// escapeGlob returns a Redis glob pattern that matches only text.
func escapeGlob(text string) string {
	return strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`, "]", `\]`).Replace(text)
}

// completeFlags enables file name completion for flags that take a file, and
// turns it off by default for the rest.
func completeFlags(root *cobra.Command) {
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	files := cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	for _, name := range []string{"user-file", "password-file", "cacert", "cert", "key"} {
		if err := root.RegisterFlagCompletionFunc(name, files); err != nil {
			panic(err) // root has no such flag
		}
	}
}
