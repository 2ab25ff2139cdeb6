// Package sendtest lets a test put the commands of ordinary, blocking calls into one batch.
package sendtest

import (
	"context"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/send"
)

// Together calls each of fs on a goroutine of its own, and waits for all. The first commands that
// they send through a [Sender] with their contexts travel together, in that order.
func Together(ctx context.Context, fs ...func(context.Context)) {
	var all sync.WaitGroup
	defer all.Wait()
	send.Together(ctx, len(fs), func(i int, b *send.Bundle) (blocks bool) {
		m := &member{bundle: b, begun: make(chan struct{})}
		all.Go(func() {
			defer m.begin(func() {})
			fs[i](context.WithValue(ctx, memberKey{}, m))
		})
		<-m.begun
		return false
	}, func(int) {})
}

// A member is one of the functions of Together.
type member struct {
	bundle *send.Bundle
	once   sync.Once
	begun  chan struct{} // closed once it has sent a command, or returned
}

type memberKey struct{}

// begin calls first, unless m is nil or has begun.
func (m *member) begin(first func()) {
	if m != nil {
		m.once.Do(func() {
			first()
			close(m.begun)
		})
	}
}

// A Sender is a send.Sender that takes part in [Together].
type Sender struct{ send.Sender }

// Send implements [send.Sender].
func (s Sender) Send(ctx context.Context, c send.Command) driver.Result {
	m, _ := ctx.Value(memberKey{}).(*member)
	m.begin(func() {
		if c.Call == nil {
			c.Call = new(send.Call)
		}
		m.bundle.Add(c.Call, time.Now().Add(time.Hour), nil)
		s.Sender.Send(ctx, c)
	})
	return s.Sender.Send(ctx, c)
}

// SendAsync implements [send.Sender]. A renewal joins a batch by itself.
func (s Sender) SendAsync(
	ctx context.Context, c send.Command, delay time.Duration, done func(driver.Result),
) {
	s.Sender.SendAsync(ctx, c, delay, done)
	m, _ := ctx.Value(memberKey{}).(*member)
	m.begin(func() {})
}
