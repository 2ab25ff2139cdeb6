package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
)

func newMan() *cobra.Command {
	return &cobra.Command{
		Use:   "man",
		Short: "Print the manual page",
		Example: `  warlock man | man -l -
  warlock man > /usr/local/share/man/man1/warlock.1`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return writeManual(cmd.OutOrStdout(), cmd.Root())
		},
	}
}

// writeManual writes one page for root and its subcommands. cobra/doc would make a page for each,
// so it is given a single command whose description covers them all.
func writeManual(w io.Writer, root *cobra.Command) error {
	all := &cobra.Command{
		Use:               "warlock COMMAND [flags] [argument...]",
		Short:             root.Short,
		Long:              manual(root),
		DisableAutoGenTag: true,
	}
	all.InitDefaultHelpFlag()
	all.Flag("help").Hidden = true // or it gets a section of its own
	header := &doc.GenManHeader{Source: "warlock", Manual: "User Commands"}
	var page bytes.Buffer
	if err := doc.GenMan(all, header, &page); err != nil {
		return err
	}
	_, err := w.Write(blankLines.ReplaceAll(page.Bytes(), []byte("\n")))
	return err
}

// blankLines in roff would double the space between paragraphs.
var blankLines = regexp.MustCompile(`\n\n+`)

// A definition is an item of a list in the manual.
type definition struct{ term, text string }

var manualStatuses = []definition{
	{"0", "Success."},
	{"1", "release, break: the lock is free, another ID holds it, or you declined."},
	{"64", "Invalid command line, key or Redis address."},
	{"69", "Redis is unreachable or returned a permanent error."},
	{"70", "The lock was lost. The command was terminated if it was still running."},
	{"74", "The output could not be written."},
	{"75", "The lock was still busy when the wait ended."},
	{"126, 127", "The command could not be executed, or was not found."},
	{"128 + n", "Signal n terminated warlock or the command."},
}

var manualVariables = []definition{
	{"WARLOCK_REDIS, REDIS_URL", "The Redis URL, in order of precedence. --redis overrides both."},
	{"WARLOCK_USER, WARLOCK_USER_FILE", "The Redis user name, or a file that contains it."},
	{"WARLOCK_PASSWORD, WARLOCK_PASSWORD_FILE", "The Redis password, or a file that contains it."},
	{"WARLOCK_SENTINEL_USER, WARLOCK_SENTINEL_USER_FILE", "The user name for Sentinels."},
	{"WARLOCK_SENTINEL_PASSWORD, WARLOCK_SENTINEL_PASSWORD_FILE", "The password for Sentinels."},
	{"WARLOCK_TLS_CACERT, WARLOCK_TLS_CERT, WARLOCK_TLS_KEY",
		"Defaults for --cacert, --cert and --key."},
	{"WARLOCK_TLS_SNI", "The default for --sni. The TLS variables apply only to a rediss:// URL."},
	{"WARLOCK_KEY, WARLOCK_ID, WARLOCK_FENCE", "Set by run for its command."},
	{"WARLOCK_OUTER_ID", "Set by a nested run: the lease IDs of the enclosing runs."},
	{"WARLOCK_JOB_...", "Set by run under a random name, to recognize its command's processes."},
	{"WARLOCK_TOKEN", "The access token for serve."},
	{"SSL_CERT_FILE, SSL_CERT_DIR", "Trusted certificates for rediss:// without --cacert (Unix)."},
	{"NO_COLOR", "If set, top does not use color."},
}

const manualConnecting = `
A URL is redis://USER:PASSWORD@HOST:PORT/DATABASE, rediss:// for TLS, or unix:///run/redis.sock.
valkey://, valkeys:// and a bare HOST:PORT, IP address or localhost also work.
Comma-separated hosts or ?cluster=true select a Cluster.
With ?master=NAME, the hosts are Sentinels.

The command line overrides the environment. A separate user name or password overrides the one
in the URL if both come from flags, or both from the environment. Credential and certificate files
are reread for each new connection, but a pipe is read only once. While a file is missing or
unusable, its last good contents apply. A user name or password file has one line. A byte order mark
and the final line ending are ignored; spaces are not.

A server's certificate must have the server's host name in its subjectAltName. If the URL has only
one host, that name is also accepted from every other server. With --sni, only the given name is
accepted. With ?skip_verify=true, that name is still sent, but nothing is verified.

If a certificate is rejected at startup, warlock exits with status 69. If that happens later,
warlock retries.`

// manual returns the manual page from its description on, as Markdown.
func manual(root *cobra.Command) string {
	blocks := []string{
		literal(root.Long), "# OPTIONS", flagList(root.PersistentFlags()), "# COMMANDS",
	}
	for _, cmd := range root.Commands() {
		if cmd.IsAvailableCommand() {
			blocks = append(blocks, commandSection(cmd)...)
		}
	}
	blocks = append(blocks,
		"# EXIT STATUS", definitionList(manualStatuses),
		"Otherwise, run exits with the status of the command.",
		"# ENVIRONMENT", definitionList(manualVariables), literal(manualConnecting),
		"# SEE ALSO", "**flock**(1), **redis-cli**(1), **crontab**(5), **systemd.service**(5)",
	)
	return strings.Join(blocks, "\n\n")
}

// commandSection returns the Markdown blocks that describe cmd.
func commandSection(cmd *cobra.Command) []string {
	var choices []string
	for _, sub := range cmd.Commands() {
		choices = append(choices, sub.Name())
	}
	blocks := []string{
		"### " + literal(cmd.Use+" "+strings.Join(choices, " | ")),
		literal(cmp.Or(cmd.Long, cmd.Short+".")),
		flagList(cmd.LocalNonPersistentFlags()),
	}
	if cmd.HasExample() {
		blocks = append(blocks, "Examples:", "```\n"+cmd.Example+"\n```")
	}
	return blocks
}

// flagList describes flags, except --help, which every command has.
func flagList(flags *pflag.FlagSet) string {
	var items []definition
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		term := "--" + f.Name + " " + value
		if f.Shorthand != "" {
			term = "-" + f.Shorthand + ", " + term
		}
		if !slices.Contains([]string{"", "false", "[]", "0"}, f.DefValue) {
			usage += " (default " + f.DefValue + ")"
		}
		items = append(items, definition{term, usage})
	})
	return definitionList(items)
}

func definitionList(items []definition) string {
	var list strings.Builder
	for _, item := range items {
		fmt.Fprintf(&list, "**%s**\n: %s\n\n", literal(item.term), literal(item.text))
	}
	return list.String()
}

var markup = regexp.MustCompile("[\\\\`*_[\\]<>&#|]")

// literal escapes plain text, so that Markdown leaves it as it is.
func literal(text string) string {
	return markup.ReplaceAllString(strings.TrimSpace(text), `\$0`)
}
