package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/top"
)

// A topCommand holds the flags of warlock top.
type topCommand struct {
	*settings
	every time.Duration
	json  bool
}

// minEvery is the minimum for --every.
const minEvery = 100 * time.Millisecond

func newTop(s *settings) *cobra.Command {
	c := &topCommand{settings: s}
	cmd := &cobra.Command{
		Use:   "top [PATTERN]",
		Short: "Show a live view of the busiest locks",
		Long: `top shows a live list of the locks that have holders or waiters, with the most
waiters first. Press Enter to see a lock's holders and queue, ? for help and q
to quit. PATTERN is a Redis glob pattern for keys, such as "lock:invoice:*".

HELD is the time since top first saw the holder, and LEASE is the time left
unless the holder renews.

Unless PATTERN is an exact key, top and serve scan the database: at full speed
for 2 seconds, or about a million keys, and then with under 5% of one Redis core.
So in a large database, a lock can take minutes to appear. Until every key has
been scanned once, --json reports the number of keys scanned as "searched".

If a refresh fails, --json repeats the last locks, with "error" and their "age"
in seconds.`,
		Example: `  warlock top
  warlock top 'lock:invoice:*' --every 5s
  warlock top --json`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completeKeys(s),
		RunE:              c.run,
	}
	durationVar(cmd.Flags(), &c.every, "every", time.Second, "wait `DURATION` between refreshes")
	cmd.Flags().BoolVar(&c.json, "json", false, "print one line of JSON per refresh")
	return cmd
}

func (c *topCommand) run(cmd *cobra.Command, args []string) error {
	pattern := ""
	if len(args) > 0 {
		pattern = args[0]
	}
	if c.every < minEvery {
		err := fmt.Errorf("--every %v is too short: use %v or more", c.every, minEvery)
		return &exit{status: exitUsage, err: err}
	}
	if !c.json && !canDraw(cmd) {
		err := errors.New(`top needs a terminal: use "warlock ls", or --json`)
		return &exit{status: exitUsage, err: err}
	}
	client, err := c.listingClient(cmd.Context())
	if err != nil {
		return err
	}
	defer connect.Close(client)
	if c.json {
		b := &board.Board{Client: client, Pattern: pattern, Every: c.every}
		return c.print(cmd, b)
	}
	ctx, stop := untilSignal(cmd.Context())
	defer stop()
	exitAsInit()
	return top.Run(ctx, top.Options{
		Client: client, Redis: c.source.Name(), Pattern: pattern, Every: c.every,
		In: cmd.InOrStdin(), Out: cmd.OutOrStdout(), Env: os.Environ(),
	})
}

// canDraw reports whether cmd runs in a terminal that supports a full-screen UI.
func canDraw(cmd *cobra.Command) bool {
	return isTerminal(cmd.InOrStdin()) && isTerminal(cmd.OutOrStdout()) &&
		os.Getenv("TERM") != "dumb"
}

// isTerminal reports whether a command's input or output is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// untilSignal returns a context that is canceled by SIGINT, SIGTERM or SIGHUP. Its
// cause is an exit with that signal's status.
func untilSignal(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, endSignals...)
	go func() {
		select {
		case s := <-signals:
			n, _ := s.(syscall.Signal)
			cancel(&exit{status: exitSignal + int(n)})
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		cancel(nil)
	}
}

// A snapshotJSON is one line of the output of top --json.
type snapshotJSON struct {
	At    time.Time  `json:"at"`
	Locks []lockJSON `json:"locks"`
	More  int        `json:"more"`          // number of locks omitted
	Age   float64    `json:"age,omitempty"` // of Locks in seconds, if the poll failed
	Error string     `json:"error,omitempty"`

	// Searched is the number of keys scanned, while the first scan is incomplete.
	Searched int `json:"searched,omitempty"`
}

// print prints each snapshot until the context is done or a write fails.
func (c *topCommand) print(cmd *cobra.Command, b *board.Board) error {
	ctx, cancel := context.WithCancelCause(cmd.Context())
	defer cancel(nil)
	out := json.NewEncoder(cmd.OutOrStdout())
	out.SetEscapeHTML(false)
	var warning string
	b.Run(ctx, func(s board.Snapshot) {
		if s.Warning != warning {
			warning = s.Warning
			warn(cmd, warning)
		}
		line := snapshotJSON{At: s.At, Locks: []lockJSON{}, More: s.More, Searched: s.Searched}
		for _, l := range s.Locks {
			line.Locks = append(line.Locks, statusJSON(l.Status))
		}
		if s.Err != nil {
			line.Error = oneLine(s.Err)
			line.Age = s.Age().Seconds()
		}
		if err := out.Encode(line); err != nil {
			cancel(&exit{status: exitNo, err: err})
		}
	})
	return context.Cause(ctx)
}
