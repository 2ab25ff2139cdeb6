package quorum

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A holder is the ID "a" on three servers. Its network has one letter per
// server: '.' works, 'x' fails, 'l' fails late, 's' is slow and 'f' is frozen.
type holder struct {
	*fixture
	lease   protocol.Renewal
	network atomic.Value
}

// asHolder runs test once "a" holds the lock. Another ID has it on the taken servers.
func asHolder(t *testing.T, taken []int, test func(h *holder)) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		h := new(holder)
		h.network.Store("...")
		for i, c := range clients {
			c.AddHook(h.hook(i))
		}
		q := newQuorum(clients, false)
		l, err := q.Lock(q.Senders(direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		h.fixture = &fixture{Lock: l, t: t, servers: servers}
		h.occupy(taken...)
		h.lease = protocol.Renewal{ID: "a", Token: h.acquire("a", 0, true).Token, TTL: time.Minute}
		defer h.End("a")
		time.Sleep(time.Second)
		test(h)
	})
}

func (h *holder) hook(server int) redis.Hook {
	fault := func() error {
		switch h.network.Load().(string)[server] {
		case 'x':
			return errBroken
		case 'l':
			time.Sleep(100 * time.Millisecond)
			return errBroken
		case 's':
			time.Sleep(100 * time.Millisecond)
		case 'f':
			time.Sleep(10 * time.Second)
		}
		return nil
	}
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if err := fault(); err != nil {
				return err
			}
			return next(ctx, cmd)
		},
	}
}

func (h *holder) del(servers ...int) {
	for _, i := range servers {
		h.servers[i].Del("k")
	}
}

// renew renews the lease over network, which then works again. It checks the
// outcome, and which servers have the lease 5 seconds later.
func (h *holder) renew(network, outcome, keys string) {
	h.t.Helper()
	h.network.Store(network)
	_, err := h.Renew(h.t.Context(), h.lease)
	synctest.Wait()
	h.network.Store("...")
	got := "failed"
	if err == nil {
		got = "renewed"
	} else if errors.Is(err, protocol.ErrNotHeld) {
		got = "lost"
		h.End("a") // as package lock does, once it has notified the holder
	}
	if got != outcome {
		h.t.Errorf("renewal over %q: %s (%v), want %s", network, got, err, outcome)
	}
	h.expectKeys(keys)
}

func (h *holder) expectKeys(want string) {
	h.t.Helper()
	time.Sleep(5 * time.Second)
	synctest.Wait()
	var got strings.Builder
	for _, s := range h.servers {
		if id, _ := s.Get("k"); id == "a" {
			got.WriteByte('a')
		} else {
			got.WriteByte('-')
		}
	}
	if got.String() != want {
		h.t.Errorf("the servers have %q, want %q", &got, want)
	}
}

// notify delivers a notification from each server, which makes a pending repair due.
func (h *holder) notify() {
	var peers []*peer
	h.quorum.withID("a", func(x *ID) { peers = slices.Clone(x.peers) })
	for _, p := range peers {
		p.handleSignal(notify.Signal{})
	}
}

func TestPromiseRepairsRebuildNoMajority(t *testing.T) {
	for name, test := range map[string]func(h *holder){
		"all servers fail": func(h *holder) {
			h.del(0, 1, 2)
			h.renew("xxx", "failed", "---")
			h.notify()
			h.expectKeys("---")
			h.renew("...", "lost", "---")
		},
		"no server renews": func(h *holder) {
			h.del(0, 1, 2)
			h.renew(".xx", "failed", "---")
			h.renew("x.x", "lost", "---")
		},
		"the failed servers lack it": func(h *holder) {
			h.del(1, 2)
			h.renew(".xx", "failed", "a--")
			h.renew("...", "lost", "---")
		},
		"the failed server lacks it too, and answers last": func(h *holder) {
			h.del(1, 2)
			h.renew("..x", "failed", "aa-")
			h.renew("..s", "lost", "---")
		},
		"a majority lacks it, and replies far apart": func(h *holder) {
			h.del(0, 1)
			h.renew(".s.", "lost", "---")
		},
		"an outage leaves no repairs pending": func(h *holder) {
			h.renew("xxx", "failed", "aaa")
			h.renew("...", "renewed", "aaa")
			h.del(0, 1, 2)
			h.notify()
			h.expectKeys("---")
		},
	} {
		t.Run(name, func(t *testing.T) { asHolder(t, nil, test) })
	}
}

// A pending repair creates the key after all servers have lost it. That server
// then renews the lease, which must not justify another repair.
func TestPromiseARepairJustifiesNoOther(t *testing.T) {
	asHolder(t, []int{2}, func(h *holder) {
		h.del(0, 1, 2)
		h.notify()
		h.expectKeys("--a")
		h.renew(".x.", "failed", "--a")
		h.renew("...", "lost", "---")
	})
}

// A repair left over from before a failed renewal would hide that two servers
// lack the lease.
func TestFailedRenewalSuspendsPendingRepairs(t *testing.T) {
	asHolder(t, []int{2}, func(h *holder) {
		h.del(1)
		h.renew("..x", "failed", "aa-")
		h.del(2)
		h.notify()
		h.expectKeys("aa-")
		h.renew("...", "lost", "---")
	})
}

func TestRepairsKeepALease(t *testing.T) {
	for name, test := range map[string]func(h *holder){
		"servers lose it in turn": func(h *holder) {
			for server := range 3 {
				h.del(server)
				h.renew("...", "renewed", "aaa")
			}
		},
		"the server that lacks it fails the renewal": func(h *holder) {
			h.del(2)
			h.renew("..x", "renewed", "aaa")
		},
		"it fails after the others have renewed": func(h *holder) {
			h.del(2)
			h.renew("..l", "renewed", "aaa")
		},
		"one server stays down": func(h *holder) {
			h.renew("..x", "renewed", "aaa")
			h.del(1)
			h.renew("..x", "failed", "aaa")
			h.renew("..f", "renewed", "aaa")
			h.del(0)
			h.renew("...", "renewed", "aaa")
		},
		"a slow server was repaired earlier": func(h *holder) {
			h.del(2)
			h.renew("..s", "renewed", "aaa")
			h.renew("..s", "renewed", "aaa")
			h.del(1)
			h.renew("x.s", "failed", "aaa")
			h.renew("x..", "renewed", "aaa")
		},
	} {
		t.Run(name, func(t *testing.T) { asHolder(t, nil, test) })
	}
}
