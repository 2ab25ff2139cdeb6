package protocol_test

import (
	"context"
	"strconv"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestRefusalRunsFewCommands(t *testing.T) {
	t.Parallel()
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		p := newPlayer(t, s)
		commands := func() int {
			n, _ := strconv.Atoi(s.Info("total_commands_processed"))
			return n
		}
		for _, c := range []struct {
			state, try string
			want       int // in the script, with its SELECT
		}{
			{"try a:1", "try b:1", 4},
			{"try a:1; acquire a:2", "try b:1 read", 4},
			{"try a:1 read", "try b:1", 8},
			{"try a:1 permit=1; acquire a:2 permit=1", "try b:1 permit=1", 8},
		} {
			for command := range strings.SplitSeq("FLUSHALL; "+c.state, "; ") {
				p.do(command)
			}
			before := commands()
			reply := p.run(split(c.try))
			got := commands() - before - 2 // INFO, and the script itself
			if got != c.want || !strings.HasPrefix(reply, "refused") {
				t.Errorf("%s; %s: %s after %d commands, want a refusal after %d",
					c.state, c.try, reply, got, c.want)
			}
		}
	})
}

// tryWith returns a lockCall that succeeds if the result of a try by another ID contains want.
func tryWith(want string) lockCall {
	return func(ctx context.Context, l *protocol.Lock) string {
		got := requestCall(ctx, l, protocol.Request{ID: id(2, 1), TTL: ttl, Contended: true})
		if strings.Contains(got, want) {
			return "ok"
		}
		return "got " + got + ", want " + want
	}
}

func TestBatchOfRefusalsIsOneCommand(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newBatcher(t, s)
		b.each(10, acquireCall)
		if sent := b.each(10, tryWith("refused")); sent != 1 {
			t.Errorf("the tries took %d commands, want 1", sent)
		}
	})
}

func TestReplicaDoesNotRefuseABatch(t *testing.T) {
	t.Parallel()
	port := redistest.FreePort(t)
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		b := newBatcher(t, s)
		b.each(2, acquireCall)
		s.Do("REPLICAOF", "127.0.0.1", port) // nothing listens there, so it keeps its data
		defer s.Do("REPLICAOF", "NO", "ONE")
		b.batch(b.serve(0, tryWith("READONLY")), b.serve(1, tryWith("READONLY")))
	})
}
