package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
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
			_, err := io.WriteString(cmd.OutOrStdout(), manual(cmd.Root()))
			return err
		},
	}
}

// The sections of the manual that are not generated from commands. A line that
// starts with two spaces is a list item: a term, two spaces, and a description.
const (
	manualExit = `
  0  Success.
  1  release, break: the lock is free, another ID holds it, or you declined.
  64  Invalid command line, key or Redis address.
  69  Redis is unreachable or returned a permanent error.
  70  The lock was lost. The command was terminated if it was still running.
  74  The output could not be written.
  75  The lock was still busy when the wait ended.
  126, 127  The command could not be executed, or was not found.
  128 + n  Signal n terminated warlock or the command.
Otherwise, run exits with the status of the command.`

	manualEnvironment = `
  WARLOCK_REDIS, REDIS_URL  The Redis URL, in order of precedence. --redis overrides both.
  WARLOCK_USER, WARLOCK_USER_FILE  The Redis user name, or a file that contains it.
  WARLOCK_PASSWORD, WARLOCK_PASSWORD_FILE  The Redis password, or a file that contains it.
  WARLOCK_SENTINEL_USER, WARLOCK_SENTINEL_USER_FILE  The user name for Sentinels.
  WARLOCK_SENTINEL_PASSWORD, WARLOCK_SENTINEL_PASSWORD_FILE  The password for Sentinels.
  WARLOCK_TLS_CACERT, WARLOCK_TLS_CERT, WARLOCK_TLS_KEY  Defaults for --cacert, --cert and --key.
  WARLOCK_TLS_SNI  The default for --sni. The TLS variables apply only to a rediss:// URL.
  WARLOCK_KEY, WARLOCK_ID, WARLOCK_FENCE  Set by run for its command.
  WARLOCK_OUTER_ID  Set by a nested run: the lease IDs of the enclosing runs.
  WARLOCK_TOKEN  The access token for serve.
  SSL_CERT_FILE, SSL_CERT_DIR  Trusted certificates for rediss:// without --cacert (Unix).
  NO_COLOR  If set, top does not use color.
A URL is redis://USER:PASSWORD@HOST:PORT/DATABASE, rediss:// for TLS, or unix:///run/redis.sock.
valkey://, valkeys:// and a bare HOST:PORT, IP address or localhost also work.
Comma-separated hosts or ?cluster=true select a Cluster.
With ?master=NAME, the hosts are Sentinels.

The command line overrides the environment. A separate user name or password overrides the one
in the URL if both come from flags, or both from the environment. Credential and certificate files
are reread for each new connection, but a pipe is read only once. While a file is missing or
unusable, its last good contents apply. A byte order mark and the final line ending are ignored;
spaces are not.

A server's certificate must have the server's host name in its subjectAltName. If the URL has only
one host, that name is also accepted from every other server. With --sni, only the given name is
accepted. With ?skip_verify=true, that name is still sent, but nothing is verified.

If a certificate is rejected at startup, warlock exits with status 69. If that happens later,
warlock retries.`

	manualSeeAlso = `\fBflock\fR(1), \fBredis\-cli\fR(1), ` +
		`\fBcrontab\fR(5), \fBsystemd.service\fR(5)`
)

// manual returns the man(7) page for root and its subcommands. It has no date, so
// the output is reproducible.
func manual(root *cobra.Command) string {
	p := new(manualPage)
	p.macro("TH", strings.ToUpper(root.Name()), "1", "", root.Name(), "User Commands")
	p.macro("SH", "NAME")
	p.text(root.Name() + " - " + strings.ToLower(root.Short[:1]) + root.Short[1:])
	p.macro("SH", "SYNOPSIS")
	p.raw(`\fB` + escapeRoff(root.Name()) + `\fR \fICOMMAND\fR [\fIflags\fR] [\fIargument\fR...]`)
	p.macro("SH", "DESCRIPTION")
	p.text(root.Long)
	p.macro("SH", "OPTIONS")
	p.flags(root.PersistentFlags())
	p.macro("SH", "COMMANDS")
	for _, cmd := range commands(root) {
		p.command(cmd)
	}
	p.macro("SH", "EXIT STATUS")
	p.list(manualExit)
	p.macro("SH", "ENVIRONMENT")
	p.list(manualEnvironment)
	p.macro("SH", "EXAMPLES")
	p.examples(append([]*cobra.Command{root}, commands(root)...))
	p.macro("SH", "SEE ALSO")
	p.raw(manualSeeAlso)
	return p.String()
}

// commands returns root's subcommands, except help and hidden ones.
func commands(root *cobra.Command) []*cobra.Command {
	return slices.DeleteFunc(slices.Clone(root.Commands()), func(cmd *cobra.Command) bool {
		return !cmd.IsAvailableCommand()
	})
}

// A manualPage accumulates roff source.
type manualPage struct{ strings.Builder }

// raw writes a line that is already escaped and formatted.
func (p *manualPage) raw(line string) {
	if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
		line = `\&` + line // keep roff from reading it as a macro
	}
	p.WriteString(line + "\n")
}

func (p *manualPage) macro(name string, args ...string) {
	p.WriteString("." + name)
	for _, arg := range args {
		fmt.Fprintf(p, ` "%s"`, escapeRoff(arg))
	}
	p.WriteString("\n")
}

// text writes paragraphs that are separated by blank lines.
func (p *manualPage) text(text string) {
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		if line == "" {
			p.macro("PP")
		} else {
			p.words(line)
		}
	}
}

// words escapes text and wraps it at 79 columns.
func (p *manualPage) words(text string) {
	const longest = 79
	line := ""
	for word := range strings.FieldsSeq(escapeRoff(text)) {
		if line != "" && len(line)+1+len(word) > longest {
			p.raw(line)
			line = ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	p.raw(line)
}

// list writes a list of terms, followed by the text that is not indented.
func (p *manualPage) list(text string) {
	var after []string
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		item, ok := strings.CutPrefix(line, "  ")
		if !ok {
			after = append(after, line)
			continue
		}
		term, description, _ := strings.Cut(item, "  ")
		p.macro("TP")
		p.raw(`\fB` + escapeRoff(term) + `\fR`)
		p.words(description)
	}
	if len(after) > 0 {
		p.macro("PP")
		p.text(strings.Join(after, "\n"))
	}
}

// command writes the subsection for cmd.
func (p *manualPage) command(cmd *cobra.Command) {
	name, args, _ := strings.Cut(cmd.Use, " ")
	var choices []string
	for _, sub := range cmd.Commands() {
		choices = append(choices, sub.Name())
	}
	p.macro("SS", strings.TrimSpace(name+" "+args+strings.Join(choices, " | ")))
	description := strings.TrimSpace(cmd.Long)
	if description == "" {
		description = cmd.Short + "."
	}
	p.text(description)
	p.flags(cmd.LocalNonPersistentFlags())
}

// flags describes flags, except --help, which every command has.
func (p *manualPage) flags(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		term := `\fB` + escapeRoff("--"+f.Name) + `\fR`
		if f.Shorthand != "" {
			term = `\fB` + escapeRoff("-"+f.Shorthand) + `\fR, ` + term
		}
		if value != "" {
			term += ` \fI` + escapeRoff(value) + `\fR`
		}
		if !slices.Contains([]string{"", "false", "[]", "0"}, f.DefValue) {
			usage += " (default " + f.DefValue + ")"
		}
		p.macro("TP")
		p.raw(term)
		p.words(usage)
	})
}

// examples writes the examples of cmds verbatim.
func (p *manualPage) examples(cmds []*cobra.Command) {
	between := false
	for _, cmd := range cmds {
		if cmd.Example == "" {
			continue
		}
		if between {
			p.macro("PP")
		}
		between = true
		p.macro("nf")
		p.macro("RS", "4")
		for line := range strings.SplitSeq(strings.Trim(cmd.Example, "\n"), "\n") {
			p.raw(escapeRoff(strings.TrimPrefix(line, "  ")))
		}
		p.macro("RE")
		p.macro("fi")
	}
}

func escapeRoff(text string) string {
	return strings.NewReplacer(
		`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "^", `\(ha`, "~", `\(ti`, `"`, `\(dq`,
	).Replace(text)
}
