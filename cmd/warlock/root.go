package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
)

// settings holds the global flags.
type settings struct {
	source connect.Source
	log    bool
	quoted bool // only some commands have this flag; see parseKey

	// Tests that run in virtual time replace these operating system calls.
	notify func(c chan os.Signal, signals []os.Signal)
	runJob func(job.Command, job.Lease, chan os.Signal) (job.Outcome, error)
}

func newSettings() *settings { return &settings{notify: notify, runJob: job.Run} }

// newRoot returns the root command with all subcommands.
func newRoot(s *settings) *cobra.Command {
	root := &cobra.Command{
		Use:     "warlock",
		Version: version(),
		Short:   "Run commands under Redis locks, and inspect and release locks",
		Long: `warlock runs a command while holding a lock in Redis, like flock(1) across
machines. It also shows who holds and waits for locks, and releases stuck ones.

For TLS, use a rediss:// URL. Adding ?skip_verify=true to it accepts any server
certificate, whatever --cacert and --sni say. Anyone who can intercept the
connection can then impersonate Redis and read your password.`,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(*cobra.Command, []string) error {
			err := errors.New("no command given (see warlock --help)")
			return &exit{status: exitUsage, err: err}
		},
	}
	s.addFlags(root.PersistentFlags())
	root.AddCommand(newRun(s), newList(s), newTop(s), newServe(s))
	for _, cmd := range []*cobra.Command{newShow(s), newWait(s), newRelease(s), newBreak(s)} {
		root.AddCommand(s.acceptListedKeys(cmd))
	}
	for _, cmd := range root.Commands() {
		cmd.RunE = s.withChecks(cmd.RunE)
	}
	root.AddCommand(newMan())
	completeFlags(root)
	return root
}

// addFlags defines the global flags.
func (s *settings) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&s.source.URL, "redis", "",
		"Redis `URL`: redis://, rediss://, unix:// or host:port "+
			"(default $WARLOCK_REDIS, $REDIS_URL, or redis://localhost:6379)")
	flags.StringVar(&s.source.User, "user", "", "Redis user `NAME` (default $WARLOCK_USER)")
	flags.StringVar(&s.source.UserFile, "user-file", "",
		"read the user name from `FILE` (default $WARLOCK_USER_FILE)")
	flags.StringVar(&s.source.PasswordFile, "password-file", "",
		"read the password from `FILE` (default $WARLOCK_PASSWORD_FILE; "+
			"or set $WARLOCK_PASSWORD)")
	flags.StringVar(&s.source.CACert, "cacert", "",
		"trust the CAs in this PEM `FILE` instead of the system's (default $WARLOCK_TLS_CACERT)")
	flags.StringVar(&s.source.Cert, "cert", "",
		"present the client certificate in this PEM `FILE` (default $WARLOCK_TLS_CERT)")
	flags.StringVar(&s.source.Key, "key", "",
		"read the TLS private key of --cert from this PEM `FILE` "+
			"(default $WARLOCK_TLS_KEY, or the same file)")
	flags.StringVar(&s.source.SNI, "sni", "",
		"server `NAME` to send and verify in TLS (default $WARLOCK_TLS_SNI, or the host)")
	flags.BoolVar(&s.log, "log", false, "log events to standard error")
}

// version returns the module version from the build information.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return info.Main.Version
}

// exactArgs requires one argument for each of names, which appear in the error.
func exactArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != len(names) {
			got := fmt.Sprint(len(args), " arguments")
			if len(args) == 1 {
				got = "1 argument"
			}
			want := strings.Join(names, " and ")
			err := fmt.Errorf("%s takes %s, but got %s", cmd.Name(), want, got)
			if len(args) < len(names) {
				return missingKeyError(cmd, err)
			}
			return err
		}
		return nil
	}
}

// client returns a new Redis client, which the caller must close.
func (s *settings) client() (redis.UniversalClient, error) {
	c, err := s.source.Open()
	if err != nil {
		return nil, &exit{status: exitUsage, err: err}
	}
	return c, nil
}

// listingClient is like client, for commands that list all locks. It fails if the
// client would see only some of them, as on a single Cluster node.
func (s *settings) listingClient(ctx context.Context) (redis.UniversalClient, error) {
	c, err := s.client()
	if err != nil {
		return nil, err
	}
	checked := make(chan error, 1)
	go func() { checked <- s.source.Check(ctx, c) }() // ends when c is closed, at the latest
	select {
	case err = <-checked:
	case <-ctx.Done():
	case <-time.After(checkWait):
	}
	if err = cmp.Or(context.Cause(ctx), err); err != nil {
		connect.Close(c)
		return nil, &exit{status: exitUnavailable, err: err}
	}
	return c, nil
}

// checkWait bounds how long a server that does not reply delays a listing.
const checkWait = 5 * time.Second

// logger returns a logger that writes to standard error if --log is set.
func (s *settings) logger(cmd *cobra.Command) *slog.Logger {
	if !s.log {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))
}
