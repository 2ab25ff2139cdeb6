package protocol

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/send"
)

// A Request asks for a lock.
type Request struct {
	ID      string
	Mode    Mode          // the same in all requests of an ID
	TTL     time.Duration // of the lease, from when the server runs the script
	Reserve int64         // tokens to reserve above the one granted; of a Permit: PermitTokens
	Limit   int           // of a Permit: how many IDs may have one at once

	// Of a waiter, which queues if it is refused.
	Round           int64 // of this request: 1 for the first, and one more each time; 0: do not queue
	Position        int64 // from the last refusal; 0: none yet
	CheckSubscribed bool  // the server is to say whether it has a subscriber of the open mailbox

	// Channel is that of the mailbox, if the server is to say first whether
	// this client may publish there, and else empty.
	Channel string

	// Contended says that the lock is probably taken or waited for. Then the request
	// costs a round trip less if it goes by its own script.
	Contended bool
}

// part returns how the request may be served together with those of other locks,
// or nil if it may not. The script for several locks queues no waiter and lets in
// no reader.
func (r *Request) part() *send.MultiKeyOp {
	if r.Contended || r.Mode != Write || r.Position != 0 || r.Channel != "" {
		return nil
	}
	return acquirePart
}

// args returns the arguments of acquire.lua, without those at the end that may be left
// out.
func (r *Request) args() []any {
	args := make([]any, 3)
	box(args, struct {
		ID            string
		TTL, FenceTTL int64
	}{r.ID, r.TTL.Milliseconds(), fenceTTL(r.TTL)})
	if *r == (Request{ID: r.ID, TTL: r.TTL, Round: 1, Contended: r.Contended}) { // the usual case
		return args
	}
	counted := 0
	if r.CheckSubscribed {
		counted = 1
	}
	args = append(args, r.Reserve, r.Round, r.Position, counted, modes[r.Mode], r.Channel)
	if r.Mode == Permit {
		args[3] = PermitTokens + min(r.Limit, MaxLimit)
		if r.Round > 0 {
			args[4] = "0" + strconv.FormatInt(r.Round, 10)
		}
	}
	switch {
	case r.Channel != "":
		return args
	case r.Mode != Write:
		return args[:8]
	case r.CheckSubscribed:
		return args[:7]
	}
	return args[:6]
}

// A Grant is the answer to an acquisition.
type Grant struct {
	Granted bool
	Token   int64 // if granted: the fencing token

	// NotDurable is why the grant does not count, if the lock is Replicated. It may
	// wrap ErrNotDurable. The ID has the lock nevertheless until it is released.
	NotDurable error

	// If refused:
	Remaining  time.Duration // until the holder's lease ends; negative if it never does
	HandsOff   bool          // the holder hands the lock to the first waiter, and tells it
	Recalled   bool          // the lock may be idle. Its holder gives it back then, or answers by Busy
	Position   int64         // the waiter's, for its next request
	Subscribed bool          // the server has a subscriber of the mailbox, or was not asked
	Holder     string        // the ID of one holder
	Permits    int           // how many are held, if a permit was asked for; 0: none

	// HolderNotDurable says that the holder is of the same client, and that replicas are
	// missing. Its grant may then never have counted.
	HolderNotDurable bool

	// CannotPublish is why the client may not publish, if Channel asked for
	// that, and nil if it may. If it is set, the server did nothing else.
	CannotPublish error

	// MayRunLate says that a request was not answered and then repeated. The server
	// may carry it out late, even after a release that comes soon.
	MayRunLate bool
}

// Acquire asks for the lock. It grants the lock again to the ID that holds it.
// Acquire repeats a request that failed on its way as often as go-redis would:
// go-redis does not say whether it repeated one.
func (l *Lock) Acquire(ctx context.Context, r Request) (Grant, error) {
	var pauses backoff.Backoff
	for repeats, stray := send.MaxRetries(l.sender.Client()), false; ; repeats-- {
		copies := l.copies()
		way := send.Options{ReplicaWait: copies}
		if copies == nil { // a request that the joint script leaves would wait for replicas twice
			way.MultiKeyOp = r.part()
		}
		reply, err := l.run(ctx, send.Once, acquireScript, way, r.args()...)
		if repeats > 0 && isRepeated(err) && backoff.Sleep(ctx, pauses.NextJittered()) {
			stray = stray || send.IsUnanswered(err)
			continue
		}
		grant, err := granted(reply, err)
		if grant.Granted {
			grant.NotDurable = l.durableGrant(copies)
		} else if copies != nil && err == nil && sameClient(grant.Holder, r.ID) {
			grant.HolderNotDurable = errors.Is(durable(copies), ErrNotDurable)
		}
		if err == nil && grant.CannotPublish == nil && !IsPermanent(grant.NotDurable) {
			l.serve()
			l.rights.note(waysOf(&r, reply, &grant))
		}
		grant.MayRunLate = stray
		return grant, err
	}
}

// isRepeated reports whether another connection may do better than one whose
// request failed with err. The request was not answered, or was answered by a
// server that was the master when the connection was made. If none can be made,
// go-redis has tried for 0.4 s by then.
func isRepeated(err error) bool {
	if err == nil {
		return false
	}
	var network *net.OpError
	if errors.As(err, &network) && network.Op == "dial" {
		return false
	}
	return KindOf(err) == KindTransient && (send.IsUnanswered(err) || mentions(err, "READONLY"))
}

// granted reads the reply to an acquisition.
func granted(reply any, err error) (Grant, error) {
	if err != nil {
		return Grant{}, err
	}
	switch reply := reply.(type) {
	case int64: // of the script for several locks, or to a reader
		return Grant{Granted: true, Token: reply}, nil
	case string:
		if token, err := strconv.ParseInt(reply, 10, 64); err == nil {
			return Grant{Granted: true, Token: token}, nil
		}
	case []any:
		if len(reply) == 1 {
			return Grant{CannotPublish: fmt.Errorf("PUBLISH in a script: %v", reply[0])}, nil
		}
		if g, ok := refusal(reply); ok {
			return g, nil
		}
	}
	return Grant{}, unexpected("acquire", reply)
}

// refusal reads the five parts of a refusal, and the sixth that one of a permit may have.
func refusal(reply []any) (g Grant, ok bool) {
	const parts = 5
	var permits int64
	if len(reply) == parts+1 {
		if permits, ok = reply[parts].(int64); !ok {
			return g, false
		}
	} else if len(reply) != parts {
		return g, false
	}
	var numbers [parts - 1]int64
	for i := range numbers {
		if numbers[i], ok = reply[i].(int64); !ok {
			return g, false
		}
	}
	holder, ok := reply[parts-1].(string)
	return Grant{
		Remaining: milliseconds(numbers[0]), HandsOff: numbers[1] == 1, Recalled: numbers[1] == 2,
		Position: numbers[2], Subscribed: numbers[3] == 1, Holder: holder, Permits: int(permits),
	}, ok
}
