package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/cmd/warlock/internal/top"
)

func newList(s *settings) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:        "ls [PATTERN]",
		SuggestFor: []string{"locks"},
		Short:      "List locks that have holders or waiters",
		Long: `List the locks that have holders or waiters, sorted by key. PATTERN is a Redis
glob, such as "lock:invoice:*". A lock that another client took with SET NX is
listed only while a warlock client waits for it.

WAITING is the length of the lock's queue in Redis. A waiter is usually a
process: in a Go program, all goroutines that wait for one Mutex count as one.
For a semaphore, MODE shows how many permits are held, as in "3/5 permits". If
processes use different limits, it shows the highest.

Long holder names are shortened, and in a terminal so are long keys. To see them
in full, use --json or "warlock show".`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.list(cmd, strings.Join(args, ""), asJSON)
		},
	}
	jsonFlag(cmd, &asJSON)
	return cmd
}

func jsonFlag(cmd *cobra.Command, asJSON *bool) {
	cmd.Flags().BoolVar(asJSON, "json", false, "print one JSON object per line")
}

func (s *settings) list(cmd *cobra.Command, pattern string, asJSON bool) error {
	client, err := s.listingClient(cmd.Context())
	if err != nil {
		return err
	}
	defer connect.Close(client)
	var all []warlock.Status
	var failure error
	for status, err := range warlock.List(cmd.Context(), client, pattern) {
		if err != nil { // for a single lock, or a final error that ends the listing
			failure = err
			continue
		}
		all = append(all, status)
	}
	slices.SortFunc(all, func(a, b warlock.Status) int { return strings.Compare(a.Key, b.Key) })
	if asJSON {
		for _, status := range all {
			if err := printJSON(cmd, status); err != nil {
				return err
			}
		}
	} else if len(all) > 0 {
		printTable(cmd, all)
	} else if failure == nil {
		fmt.Fprintln(cmd.ErrOrStderr(), "warlock:", noLocksMessage(pattern, s.source.Name()))
	}
	return exitFor(failure)
}

// noLocksMessage names the database, because the wrong one looks like an idle one.
func noLocksMessage(pattern, redis string) string {
	if pattern == "" {
		return "no locks in " + redis
	}
	text := fmt.Sprintf("no locks matching %q in %s", pattern, redis)
	if !strings.ContainsAny(pattern, `*?[\`) {
		text += fmt.Sprintf("; to match a prefix, use %q", pattern+"*")
	}
	return text
}

func printJSON(cmd *cobra.Command, s warlock.Status) error {
	encoder := json.NewEncoder(cmd.OutOrStdout())
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(statusJSON(s)); err != nil {
		return &exit{status: exitOutput, err: err}
	}
	return nil
}

// listColumns are the columns of ls. They shrink to fit a terminal, but not in a pipe.
var listColumns = []top.Column{
	{Title: "KEY", MinWidth: 12},
	{Title: "MODE", DropOrder: 3},
	{Title: "HOLDER", MinWidth: 10, MaxWidth: top.MaxHolderWidth, DropOrder: 2},
	{Title: "LEASE", DropOrder: 4},
	{Title: "WAITING", DropOrder: 1},
}

func printTable(cmd *cobra.Command, all []warlock.Status) {
	var rows [][]string
	for _, s := range all {
		name, lease := "-", "-"
		if len(s.Holders) > 0 {
			h := holder.First(s)
			name = holder.Label(h, sanitize(cmp.Or(h.Owner, h.ID))) // the table shortens it
			lease = leaseText(h)
			if more := len(s.Holders) + s.MoreHolders - 1; more > 0 {
				name += fmt.Sprintf(" and %d more", more)
			}
		}
		waiting := strconv.Itoa(len(s.Waiting) + s.MoreWaiting)
		rows = append(rows, []string{sanitize(s.Key), top.Mode(s), name, lease, waiting})
	}
	out := cmd.OutOrStdout()
	for _, line := range top.Lines(listColumns, rows, terminalWidth(out)) {
		fmt.Fprintln(out, line)
	}
}

// terminalWidth returns the width of out in columns.
func terminalWidth(out io.Writer) int {
	if f, ok := out.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return math.MaxInt32 // not a terminal, or its size is unknown
}
