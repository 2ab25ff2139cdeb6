// Package top implements the terminal UI of warlock top.
package top

import (
	"context"
	"io"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

// Options configures Run.
type Options struct {
	Client  redis.UniversalClient
	Redis   string        // server and database to display, without credentials
	Pattern string        // Redis glob pattern, or "" for all locks
	Every   time.Duration // pause between polls
	In      io.Reader     // a terminal
	Out     io.Writer     // the same terminal
	Env     []string      // in os.Environ form, for TERM and NO_COLOR
}

const inspectTimeout = 5 * time.Second

// Run shows the locks until the user quits or ctx is done, and then restores the
// terminal. It returns nil if the user quit, and ctx's cause if ctx is done.
func Run(ctx context.Context, o Options) error {
	polling, stop := context.WithCancel(ctx)
	defer stop()
	m := model{every: o.Every, redis: o.Redis, pattern: o.Pattern}
	m.inspect = func(key string) (warlock.Status, error) {
		ctx, cancel := context.WithTimeout(polling, inspectTimeout)
		defer cancel()
		return warlock.Inspect(ctx, o.Client, key)
	}
	p := tea.NewProgram(m, tea.WithInput(o.In), tea.WithOutput(o.Out),
		tea.WithEnvironment(o.Env), tea.WithoutSignalHandler())
	// tea.WithContext would kill the program, which closes its input while it is being read.
	defer context.AfterFunc(ctx, p.Quit)()
	b := &board.Board{Client: o.Client, Pattern: o.Pattern, Every: o.Every}
	// Do not wait for this goroutine: a hung server can block it for seconds.
	go b.Run(polling, func(s board.Snapshot) { p.Send(s) })
	_, err := p.Run()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
