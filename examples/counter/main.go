// Counter demonstrates the lock: several processes repeatedly read a counter in
// Redis, add one, and write it back. With the lock no update is lost; with
// -unlocked most are.
//
// It starts an in-process Redis (miniredis) unless -redis is given. It exits
// with status 1 if an update was lost, and 2 on any other error.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

var errLost = errors.New("updates were lost")

func main() {
	logging.Disable() // silence go-redis; errors are reported below
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	switch {
	case err == nil:
	case errors.Is(err, errLost):
		fmt.Fprintln(os.Stderr, "counter:", err)
		os.Exit(1)
	case errors.Is(err, context.Canceled):
		os.Exit(2) // interrupted: no message needed
	default:
		fmt.Fprintln(os.Stderr, "counter:", err)
		os.Exit(2)
	}
}

// run runs the parent process, or a worker if jobVar is set.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	if job, ok := jobFromEnv(); ok {
		signal.Ignore(os.Interrupt) // the parent gets it too, and kills the workers
		return work(ctx, job, os.Stdin, stdout)
	}
	var job job
	flags := flag.NewFlagSet("counter", flag.ExitOnError)
	procs := flags.Int("procs", 4, "number of worker processes")
	flags.IntVar(&job.Increments, "n", 250, "increments per process")
	flags.StringVar(&job.Redis, "redis", "", "`host:port` or URL (redis://user:password@host:port/0)"+
		" of Redis (default: an in-process server)")
	flags.BoolVar(&job.Unlocked, "unlocked", false, "run without the lock")
	_ = flags.Parse(args) // exits on an error
	switch {
	case flags.NArg() > 0:
		return fmt.Errorf("unexpected argument %q: all settings are flags, see -help", flags.Arg(0))
	case *procs < 1:
		return fmt.Errorf("-procs is %d: must be at least 1", *procs)
	case job.Increments < 1:
		return fmt.Errorf("-n is %d: must be at least 1", job.Increments)
	}

	if job.Redis == "" {
		server, err := miniredis.Run()
		if err != nil {
			return fmt.Errorf("starting Redis: %w", err)
		}
		defer server.Close()
		defer runClock(server)()
		job.Redis = server.Addr()
	}
	job.Counter = "counter:" + uuid.NewString()
	return count(ctx, job, *procs, stdout, stderr)
}

// runClock advances the server's clock until stop is called. miniredis does not
// expire keys on its own, so a crashed worker's lock would otherwise be held
// forever.
func runClock(server *miniredis.Miniredis) (stop func()) {
	const step = 10 * time.Millisecond
	ticker, done, ended := time.NewTicker(step), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for last := time.Now(); ; {
			select {
			case now := <-ticker.C:
				server.FastForward(now.Sub(last))
				last = now
			case <-done:
				return
			}
		}
	}()
	return func() {
		ticker.Stop()
		close(done)
		<-ended
	}
}

// redisOptions parses the -redis flag. Its errors omit the URL, which may
// contain a password.
func redisOptions(name string) (*redis.Options, error) {
	if !strings.Contains(name, "://") {
		_, port, err := net.SplitHostPort(name)
		if err != nil {
			return nil, fmt.Errorf("-redis is %q: want host:port or redis://host:port/0", name)
		}
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return nil, fmt.Errorf("-redis is %q: port %q is not a number from 0 to 65535", name, port)
		}
		return &redis.Options{Addr: name}, nil
	}
	options, err := redis.ParseURL(name)
	if parse, ok := errors.AsType[*url.Error](err); ok {
		err = parse.Err
	}
	if err != nil {
		return nil, fmt.Errorf("bad -redis URL: %w: want redis://user:password@host:port/0", err)
	}
	return options, nil
}

// count runs the workers and writes the result to stdout.
func count(ctx context.Context, job job, procs int, stdout, stderr io.Writer) error {
	options, err := redisOptions(job.Redis)
	if err != nil {
		return err
	}
	client := redis.NewClient(options)
	defer client.Close()
	if err := client.Ping(ctx).Err(); err != nil {
		return fmt.Errorf("cannot reach Redis at %s: %w", options.Addr, err)
	}
	defer client.Del(context.WithoutCancel(ctx), job.Counter)

	result, err := supervise(ctx, job, procs, stderr)
	if err != nil {
		return err
	}
	result.counted, err = client.Get(ctx, job.Counter).Int()
	if err != nil {
		return fmt.Errorf("reading the counter: %w", err)
	}
	result.write(stdout)
	if result.counted != result.expected {
		return errLost
	}
	return nil
}
