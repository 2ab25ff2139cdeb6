package send

import (
	"context"
	"sync/atomic"
	"time"
)

// A Pipeline is a Sender for the commands of many locks. Only its first softLimit concurrent
// commands are sent at once, and the others are batched. It is safe for concurrent use.
type Pipeline struct {
	direct   *direct
	requests atomic.Int32 // that have not finished
}

// NewPipeline returns a new [Pipeline] for the client.
func (d *direct) NewPipeline() Sender { return &Pipeline{direct: d} }

func (p *Pipeline) Client() Client { return p.direct }

func (p *Pipeline) Send(ctx context.Context, c Command) Result { return p.direct.send(ctx, c, p) }

func (p *Pipeline) SendAsync(
	ctx context.Context, c Command, delay time.Duration, done func(Result),
) {
	c.Bulk = true
	p.direct.SendAsync(ctx, c, delay, done)
}
