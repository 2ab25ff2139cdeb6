// Bench compares warlock with other Redis lock libraries behind a simulated network.
// README.md describes the method and the cases.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/pprof"
	"time"
)

const (
	runBudget  = 25 * time.Minute // for all cases together
	caseBudget = 22 * time.Second // for a case to bring its control within the goal
	caseLimit  = 75 * time.Second // for a case to bring its control within the tolerance
)

// config holds the command line.
type config struct {
	cases        []benchCase
	delay        time.Duration
	rounds       int
	instructions int
	short, write bool
	cpuProfile   string
}

func main() {
	serveRelayIfChild()
	cfg, err := parseFlags(os.Args[1:])
	if err == nil {
		err = run(cfg, os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func parseFlags(args []string) (cfg config, err error) {
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	names := flags.String("cases", "", "run only these comma-separated `names`: "+caseNames())
	flags.DurationVar(&cfg.delay, "delay", 400*time.Microsecond,
		"time added to each round trip; 0 connects to Redis directly")
	flags.IntVar(&cfg.rounds, "rounds", 0, "minimum number of rounds (default 21; 3 with -short)")
	flags.BoolVar(&cfg.short, "short", false, "take a quick look, without enforcing the control")
	flags.BoolVar(&cfg.write, "write", false, "update README.md and "+chartFile)
	flags.StringVar(&cfg.cpuProfile, "cpuprofile", "", "write a CPU profile to `file`")
	flags.IntVar(&cfg.instructions, "instructions", 0,
		"only count the server's instructions, over `n` operations (needs valgrind)")
	_ = flags.Parse(args) // exits on error
	switch {
	case flags.NArg() > 0:
		return cfg, fmt.Errorf("unexpected argument %q: select cases with -cases", flags.Arg(0))
	case cfg.delay < 0 || cfg.rounds < 0 || cfg.instructions < 0:
		return cfg, errors.New("-delay, -rounds and -instructions must not be negative")
	case cfg.write && (cfg.short || cfg.instructions > 0 || cfg.cpuProfile != ""):
		return cfg, errors.New("-write excludes -short, -instructions and -cpuprofile")
	case cfg.rounds == 0 && cfg.short:
		cfg.rounds = 3
	case cfg.rounds == 0:
		cfg.rounds = 21
	}
	cfg.cases, err = selectCases(*names)
	return cfg, err
}

func run(cfg config, out io.Writer) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if cfg.cpuProfile != "" {
		f, err := os.Create(cfg.cpuProfile)
		if err := cmp.Or(err, pprof.StartCPUProfile(f)); err != nil {
			return err
		}
		defer f.Close()
		defer pprof.StopCPUProfile()
	}
	e := env{
		ctx: ctx, delay: cfg.delay, patience: 200 * time.Millisecond,
		ttl: 10 * time.Second, window: 100 * time.Millisecond, ids: 1_000_000,
	}
	if cfg.short {
		e.ttl, e.window, e.ids = 5*time.Second, 50*time.Millisecond, 20_000
	}
	return e.scoped(func(e env) error {
		if cfg.instructions > 0 {
			return printInstructions(e, cfg.instructions, out)
		}
		e.startServers()
		return runCases(e, cfg, out)
	})
}

// runCases prints the result of each case, and publishes it if cfg says so.
func runCases(e env, cfg config, out io.Writer) error {
	end := time.Now().Add(runBudget)
	setup := describeSetup(e) + "With the delay, a PING took " + duration(e.ping()) + ".\n"
	fmt.Fprint(out, setup, "\n", tableHeader)
	if cfg.write {
		if err := publishSetup(setup, len(cfg.cases)); err != nil {
			return err
		}
	}
	var failures []error
	for i, c := range cfg.cases {
		p := plan{rounds: cfg.rounds}
		if !cfg.short {
			reserved := time.Duration(len(cfg.cases)-i-1) * caseBudget
			p.limit = min(caseLimit, time.Until(end)-reserved)
			p.budget = min(caseBudget, p.limit)
		}
		var r result
		err := e.scoped(func(e env) (err error) { r, err = c.measure(e, p); return err })
		fmt.Fprint(out, r.format(c.name))
		if err == nil && cfg.write {
			err = publish(c, r)
		} else if err == nil && r.unsettled && !cfg.short {
			err = errUnsettled
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("case %s: %w", c.name, err))
		}
		if e.ctx.Err() != nil {
			break
		}
	}
	return errors.Join(failures...)
}
