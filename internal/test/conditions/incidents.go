package conditions

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// incidentRows have trouble that users of Redis have reported from production.
func incidentRows() []Row {
	// These have the smallest ordinary pool, and only the connections that they have opened.
	small := Load{Way: Try, Rate: 60, Deadline: 500 * ms, PoolSize: 10, RoundTrip: 30 * ms}
	burst := small
	burst.Rate, burst.Burst, burst.BurstAfter = 3, 200, 1800*ms
	return []Row{
		{expiredPassword(), burst},
		{expiringConnections(), burst},
		{balancedOverReplica(), Load{Way: Try, Deadline: second, Idle: 10, RoundTrip: 10 * ms}},
		{plannedFailover(), burst},
		{lateFailover(), Load{Way: Try, Deadline: 5 * second}},
		{distantFailover(450 * ms), Load{Deadline: 5 * second, TTL: 30 * second}},
		{restart(), small},
		{proxyWithoutServer(), small},
		{shapedTraffic(), Load{Deadline: 250 * ms, Idle: 10, RoundTrip: 10 * ms}},
	}
}

// happens returns true in that percentage of its calls.
func (w *world) happens(percent int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.IntN(100) < percent
}

// restart keeps the keys, as an append-only file does, but not the scripts.
func restart() Condition {
	return Condition{name: "the server restarts", duration: 2 * second, last: func(w *world) {
		w.link.Down()
		if err := w.server.Admin.ScriptFlush(context.Background()).Err(); err != nil {
			w.t.Error(err)
		}
		time.Sleep(second)
		w.link.SetError("LOADING Redis is loading the dataset in memory")
		w.link.Up()
		time.Sleep(second)
		w.link.SetError("")
	}}
}

// balancedOverReplica is a failover after which the address leads to all three servers.
func balancedOverReplica() Condition {
	return Condition{
		name: "2 dials in 3 reach a replica", duration: 4 * second,
		last: func(w *world) { w.link.Demote() },
		configure: func(w *world, o *redis.Options) {
			replica := new(redistest.Link)
			replica.DemoteForGood()
			w.t.Cleanup(replica.Down)
			dial := o.Dialer
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if w.isTroubled() && w.happens(67) {
					return replica.Dialer(dial)(ctx, network, addr)
				}
				return dial(ctx, network, addr)
			}
		},
	}
}

// proxyWithoutServer is a TCP proxy during a failover. It closes its connections, and then each new
// one during the handshake.
func proxyWithoutServer() Condition {
	c := failingLogins().lasting(2 * second)
	c.name = "a proxy has no server"
	c.last = closed().last
	return c
}

// plannedFailover pauses writes, as FAILOVER does, and then rejects them on the open connections.
func plannedFailover() Condition {
	const pause = 2 * second
	return Condition{name: "writes pause for a failover", duration: pause, last: func(w *world) {
		w.pauseWrites(pause, w.link.Demote)
	}}
}

// lateFailover is a planned one, after which the address still leads to the former master at first.
func lateFailover() Condition {
	const name = "the address follows a failover late"
	return Condition{name: name, duration: 2 * second, last: func(w *world) {
		w.pauseWrites(second, w.link.DemoteForGood)
		time.Sleep(300 * ms)
		w.link.Promote()
	}}
}

// distantFailover is a planned one to a master that is further away by d.
func distantFailover(d time.Duration) Condition {
	name := fmt.Sprint("a failover adds a delay of ", d)
	return Condition{name: name, duration: 12 * second, last: func(w *world) {
		plannedFailover().last(w)
		jitter(d, d/50).last(w)
	}}
}

// pauseWrites holds up scripts for d, and calls demote before they go on.
func (w *world) pauseWrites(d time.Duration, demote func()) {
	resumed := make(chan struct{})
	w.link.InjectFaults(func(int) redistest.Fault {
		<-resumed
		return redistest.NoFault
	})
	time.Sleep(d)
	demote()
	close(resumed)
}

// expiringConnections has those that were opened together reach ConnMaxLifetime together.
func expiringConnections() Condition {
	c := slowDials(100 * ms)
	c.name = "connections expire together"
	slowDown := c.configure
	c.configure = func(w *world, o *redis.Options) {
		slowDown(w, o)
		o.ConnMaxLifetime = 3400 * ms
	}
	return c
}

// expiredPassword has the server reject new connections with WRONGPASS. Open ones still work.
func expiredPassword() Condition {
	return Condition{name: "the password has expired", configure: func(w *world, o *redis.Options) {
		o.OnConnect = func(ctx context.Context, conn *redis.Conn) error {
			if w.isTroubled() {
				return conn.AuthACL(ctx, "program", "expired").Err()
			}
			return nil
		}
	}}
}

// shapedTraffic makes all requests of a process share a narrow path.
func shapedTraffic() Condition {
	return Condition{name: "bandwidth is 100 kB/s", configure: func(w *world, o *redis.Options) {
		dial, path := o.Dialer, make(chan struct{}, 1)
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return shapedConn{Conn: conn, world: w, path: path}, nil
		}
	}}
}

type shapedConn struct {
	net.Conn
	world *world
	path  chan struct{} // full while a connection writes
}

func (c shapedConn) Write(p []byte) (int, error) {
	c.path <- struct{}{}
	if c.world.isTroubled() {
		time.Sleep(time.Duration(len(p)) * second / 100_000)
	}
	<-c.path
	return c.Conn.Write(p)
}
