package quorum

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A server is one of a quorum.
type server struct {
	number int
	client redis.UniversalClient
	own    *protocol.Lock // its memory
	box    *notify.Subscriber
	health health

	// By key: the post that has last begun a release. The Quorum's mu guards it.
	releasing map[string]*post

	learning chan struct{} // a goroutine that learns what the server remembers has sent to it

	mu      sync.Mutex // guards the following
	said    protocol.ServerInfo
	learned time.Time // when the server said what it remembers; zero: that is not known
	latest  time.Time // from then on it may vote, whatever the clocks of the servers say
}

func newServer(number int, client redis.UniversalClient, mailbox string) *server {
	s := &server{
		number: number, client: client, own: protocol.EpochLock(send.Direct(client)),
		learning: make(chan struct{}, 1), box: notify.NewSubscriber(client, mailbox, releaseAt),
		releasing: make(map[string]*post),
	}
	s.own.SharePermissions(s.box.Permissions)
	return s
}

// releaseAt returns the release of an ID on one server, which hands the lock off to nobody.
func releaseAt(at *protocol.Lock, id string) *protocol.Release {
	return protocol.NewReleaseFunc(func(ctx context.Context) error {
		return at.ReturnVote(ctx, protocol.VoteReturn{Request: protocol.Request{ID: id}})
	})
}

// String names the server in errors.
func (s *server) String() string {
	if c, ok := send.Underlying(s.client).(*redis.Client); ok {
		return fmt.Sprintf("server %d (%s)", s.number+1, c.Options().Addr)
	}
	return fmt.Sprintf("server %d", s.number+1)
}

// A local error says why no request was made.
type local string

func (e local) Error() string { return string(e) }

const errLate = local("it is not responding")

// isLocal reports whether err says that no request was made.
func isLocal(err error) bool { return err != nil && errors.As(err, new(local)) }

// absent returns why the server is not to be asked now, or nil.
func (s *server) absent() error { return s.health.absent(time.Now()) }

// latency returns how long the slowest of servers may need to answer. Servers
// that are not responding do not count.
func latency(servers []*server) (d time.Duration) {
	for _, s := range servers {
		d = max(d, s.health.latency(time.Now()))
	}
	return d
}

// noAnswer returns the error of a server that has not answered, for that reason. If more is
// known of the server, it says that. It is no local error: the request may still run.
func (q *Quorum) noAnswer(s *server, reason error) error {
	if err := s.health.trouble(time.Now()); err != nil {
		return errors.New(err.Error())
	}
	if errors.Is(reason, errBound) && !s.remembers(0) && !q.persistent {
		return errors.New("its epoch record has not been read yet")
	}
	return reason
}

// do makes a request, unless the server is to be left alone. It may outlast a bound:
// then the server counts as late until the request has ended.
func (s *server) do(
	ctx context.Context, within time.Duration, op func(context.Context) error,
) (err error) {
	if err := s.absent(); err != nil {
		return err
	}
	end := s.health.begin(time.Now().Add(within))
	send.Call(func() error { return op(ctx) }, func(outcome error) { err = outcome; end(err) })
	return err
}
