package send_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// sendWithin sends a command, and requires its reply within d.
func sendWithin(ctx context.Context, t *testing.T, sender send.Sender, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	if err := sender.Send(ctx, send.Echo("lock")).Err; err != nil {
		t.Errorf("no reply within %v: %v", d, err)
	}
}

// sendBatch sends n commands together, and requires their replies within d.
func sendBatch(t *testing.T, sender send.Sender, n int, d time.Duration) {
	ctx, leave := send.NewBatchGroup(t.Context(), n)
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() {
			defer leave()
			sendWithin(ctx, t, sender, d)
		})
	}
	calls.Wait()
}

// The first batch counts on the only idle connection, but is slower to take it than the PING that
// dials for the second. That dial hangs.
func TestPingLeavesABatchItsConnection(t *testing.T) {
	const commands = 1100 // more than one batch
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var hang atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if hang.Load() {
					<-t.Context().Done()
				}
				return s.Dial(ctx, network, addr)
			}
		})
		client.AddHook(redistest.Hook{
			Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
				time.Sleep(time.Duration(len(cmds)))
				return next(ctx, cmds)
			},
		})
		sender := send.NewPipeline(client)
		sendBatch(t, sender, 2, time.Second) // opens a connection in each pool
		s.Link.SetDelay(ms)
		hang.Store(true)
		sendBatch(t, sender, commands, 50*ms)
	})
}

// Both open connections are busy. One of them is free again long before a dial would end.
func TestRequestWaitsForABusyConnectionOfASlowServer(t *testing.T) {
	const roundTrip = time.Second
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 2 }) // requests may use one
		client.AddHook(redistest.NoPoolChecks)
		redistest.FillPools(t, client, 1, 1)
		s.Link.SetDelay(roundTrip / 2)
		s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
		sender := send.NewPipeline(client)
		for range 3 {
			sendBatch(t, sender, 2, time.Minute)
		}
		var calls sync.WaitGroup
		for _, delay := range []time.Duration{0, ms, roundTrip * 9 / 10} {
			calls.Go(func() {
				time.Sleep(delay)
				sendWithin(t.Context(), t, sender, 2*roundTrip)
			})
		}
		calls.Wait()
	})
}

// sendEach sends n commands a microsecond apart, and requires each reply within d.
func sendEach(t *testing.T, sender send.Sender, n int, d time.Duration) *sync.WaitGroup {
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() { sendWithin(t.Context(), t, sender, d) })
		time.Sleep(time.Microsecond)
	}
	return &calls
}

// A request that finds the main pool busy uses a pipeline. The pool must grow all the same.
func TestMainPoolGrowsWithTheLoad(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 10 })
		redistest.FillPools(t, client, 1, 4)
		s.Link.SetDelay(ms)
		sender := send.NewPipeline(client)
		for want := uint32(2); want <= 4; want++ { // one PING at a time, and each gives its room back
			sendEach(t, sender, 10, 10*ms).Wait()
			time.Sleep(100 * ms)
			if n := client.PoolStats().IdleConns; n != want {
				t.Errorf("the main pool has %d idle connections, want %d", n, want)
			}
		}
	})
}

// A dial would take the program seconds, so locks leave it an idle connection.
func TestProgramKeepsAnIdleConnectionToAFarServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 20 })
		redistest.FillPools(t, client, 6, 4)
		s.Link.SetDelay(300 * ms)
		sender := send.NewPipeline(client).Client()
		sendWithin(t.Context(), t, sender, time.Second)
		defer sendEach(t, sender, 8, time.Second).Wait()
		if n := client.PoolStats().IdleConns; n != 1 {
			t.Errorf("the main pool has %d idle connections, want 1", n)
		}
	})
}

// The program has some of 20 connections in use, and logins hang. It keeps as many idle ones,
// except that locks get four.
func TestProgramKeepsIdleConnectionsWhileDialsAreSlow(t *testing.T) {
	for inUse, want := range map[int]uint32{7: 7, 13: 3} {
		if n := idleWhileLoginsHang(t, inUse); n != want {
			t.Errorf("with %d connections in use, %d are idle, want %d", inUse, n, want)
		}
	}
}

func idleWhileLoginsHang(t *testing.T, inUse int) (idle uint32) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var hang atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.OnConnect = func(context.Context, *redis.Conn) error {
				if hang.Load() {
					<-t.Context().Done()
				}
				return nil
			}
		})
		redistest.FillPools(t, client, 20, 0)
		for range inUse {
			conn := client.Conn()
			defer conn.Close()
			conn.Ping(t.Context())
		}
		s.Link.SetDelay(ms / 2)  // so the logins count as slow once their head start is over
		var packets atomic.Int64 // so that no two replies arrive at one instant
		s.Link.SetJitter(func(int) time.Duration { return time.Duration(packets.Add(1)) })
		hang.Store(true)
		defer sendEach(t, send.NewPipeline(client), 300, time.Second).Wait()
		time.Sleep(50*ms + ms/2)
		idle = client.PoolStats().IdleConns
	})
	return idle
}

// The burst has time for a login and its own round trip, but not for a PING's.
func TestRushedBurstDialsForItself(t *testing.T) {
	const roundTrip = 30 * ms
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.DisableIdentity = true })
		redistest.FillPools(t, client, 2, 0)
		s.Link.SetDelay(roundTrip / 2)
		sender := send.NewPipeline(client)
		sendWithin(t.Context(), t, sender, time.Second)
		c := send.Echo("lock")
		c.Deadline = time.Now().Add(2*roundTrip + ms)
		for _, r := range sender.Client().Batch(t.Context(), slices.Repeat([]send.Command{c}, 100)) {
			if r.Err != nil || time.Now().After(c.Deadline) {
				t.Fatalf("got %v with %v left", r.Err, time.Until(c.Deadline))
			}
		}
	})
}
