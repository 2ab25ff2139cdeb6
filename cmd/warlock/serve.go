package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/eviction"
	"github.com/warlock-go/warlock/cmd/warlock/internal/serve"
)

// A serveCommand holds the flags of warlock serve.
type serveCommand struct {
	*settings
	listen     string
	hosts      []string
	tokenFile  string
	allowBreak bool
}

const serveLong = `serve runs a web server with a live list of the locks that have holders or
waiters. PATTERN is a Redis glob pattern for keys, such as "lock:invoice:*".
Other keys can be neither viewed nor broken.

To require authentication, set a token of at least 16 bytes with --token-file or
$WARLOCK_TOKEN. A token is required unless the server listens on a loopback
address. Browsers ask for it, and stay logged in for up to 12 hours. Programs
send "Authorization: Bearer TOKEN". --log records failed logins and broken locks.

Pass the host name that you type in the browser to --host. To prevent DNS
rebinding, other names are refused, except that of --listen, and localhost and
loopback addresses on any port.

HTTPS needs a reverse proxy. It must pass on the Host header, set
X-Forwarded-Proto, and allow 30 s between reads. It may serve the pages under
a path, which it must strip. Set a token then too, though serve does not insist.

The search finds words in a lock's key, holders, waiters or mode, the start of
an ID, or a pattern for the end of the key. The closest keys come first. A value
is shown or logged only if it has the form of warlock's IDs.`

func newServe(s *settings) *cobra.Command {
	c := &serveCommand{settings: s}
	cmd := &cobra.Command{
		Use:   "serve [PATTERN]",
		Short: "Show a live view of the busiest locks in a browser",
		Long:  serveLong,
		Example: `  warlock serve
  warlock serve 'lock:invoice:*' --allow-break
  warlock serve --listen :7379 --host locks.example.com --token-file /etc/warlock/token`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completeKeys(s),
		RunE:              c.run,
	}
	flags := cmd.Flags()
	flags.StringVar(&c.listen, "listen", "127.0.0.1:7379", "listen on `ADDRESS` (host:port)")
	flags.StringArrayVar(&c.hosts, "host", nil,
		"also accept requests for host `NAME`, such as a proxy's; repeatable")
	flags.StringVar(&c.tokenFile, "token-file", "",
		"read the access token from `FILE` instead of $WARLOCK_TOKEN")
	flags.BoolVar(&c.allowBreak, "allow-break", false, "allow breaking locks from the browser")
	files := cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	if err := cmd.RegisterFlagCompletionFunc("token-file", files); err != nil {
		panic(err) // only if the flag does not exist
	}
	return cmd
}

// run serves until it receives SIGINT or SIGTERM.
func (c *serveCommand) run(cmd *cobra.Command, args []string) error {
	host, token, err := c.check()
	if err != nil {
		return &exit{status: exitUsage, err: err}
	}
	client, err := c.listingClient(cmd.Context())
	if err != nil {
		return err
	}
	defer connect.Close(client)
	listener, err := net.Listen("tcp", c.listen)
	if err != nil {
		return &exit{status: exitUnavailable, err: cannotListen(c.listen, err)}
	}
	_, port, _ := net.SplitHostPort(listener.Addr().String()) // cannot fail
	server := serve.New(serve.Options{
		Client: client, Redis: c.source.Name(), Pattern: strings.Join(args, ""),
		Listen: net.JoinHostPort(host, port), Hosts: c.hosts,
		Token: token, AllowBreak: c.allowBreak, Logger: c.logger(cmd),
	})
	ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	exitAsInit(syscall.SIGHUP)
	context.AfterFunc(ctx, func() { // let a second signal kill the process
		exitAsInit(endSignals...)
		stop()
	})
	fmt.Fprintf(cmd.OutOrStdout(), "Listening at http://%s/\n", listener.Addr())
	warn(cmd, eviction.Check(ctx, client))
	if err := server.Run(ctx, listener); err != nil {
		return &exit{status: exitUnavailable, err: err}
	}
	return nil
}

// cannotListen explains an error from net.Listen.
func cannotListen(listen string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%s is in use: stop the program that is using it, "+
			"or choose another port with --listen", listen)
	}
	return fmt.Errorf("cannot listen on %s: %w", listen, err)
}

// Token length limits, in bytes. The minimum is long enough to resist guessing.
const (
	minTokenLen = 16
	maxTokenLen = 4 << 10
)

// check validates the flags and returns the host to listen on and the access
// token. The token is empty if none is set and none is required.
func (c *serveCommand) check() (host, token string, err error) {
	host, _, err = net.SplitHostPort(c.listen)
	if err != nil {
		return "", "", fmt.Errorf("--listen needs a host and a port, such as 127.0.0.1:7379, "+
			"not %q", c.listen)
	}
	token, from, err := c.token()
	switch {
	case err != nil:
		return "", "", err
	case strings.Contains(strings.Join(c.hosts, ""), "/"):
		err = fmt.Errorf("--host needs a name, such as locks.example.com, not a URL: %q", c.hosts)
	case token == "" && !serve.Loopback(c.listen):
		err = fmt.Errorf("other machines can reach %s: set an access token "+
			"with --token-file or WARLOCK_TOKEN", c.listen)
	case strings.ContainsFunc(strings.ReplaceAll(token, "\t", " "), unicode.IsControl):
		err = fmt.Errorf("the token in %s must be one line of text", from)
	case token != "" && len(token) < minTokenLen, len(token) > maxTokenLen:
		err = fmt.Errorf("the token in %s has %d bytes but needs %d to %d: "+
			"generate one with openssl rand -hex 16", from, len(token), minTokenLen, maxTokenLen)
	}
	return host, token, err
}

// token returns the access token, or "" if none is set, and where it comes from.
func (c *serveCommand) token() (token, from string, err error) {
	text, from := os.Getenv("WARLOCK_TOKEN"), "WARLOCK_TOKEN"
	if c.tokenFile != "" {
		from = c.tokenFile
		if text, err = connect.ReadSecret(from); err != nil {
			return "", "", fmt.Errorf("--token-file: %w", err)
		}
	}
	token = strings.TrimSpace(text) // an HTTP header cannot keep the spaces
	if token == "" && text != "" {
		return "", "", fmt.Errorf("%s is empty", from)
	}
	return token, from, nil
}
