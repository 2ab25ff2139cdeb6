package protocol

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// A Status says who holds a lock and who waits for it.
type Status struct {
	Key         string
	Held        bool
	Mode        Mode     // if it is held
	Holders     []Holder // one that writes, or those that share the lock, at most MaxInspected
	MoreHolders int      // beside these
	Waiting     []Waiter // in their order, at most MaxInspected
	MoreWaiting int      // beside these; some may be dead
	Fence       int64    // the last token; 0: none is known
}

// A Holder is an ID that holds a lock.
type Holder struct {
	ID        string
	Remaining time.Duration // negative: its lease never ends
}

// A Waiter is an ID that waits for a lock.
type Waiter struct {
	ID   string
	Mode Mode
	For  time.Duration
}

// MaxInspected is of how many holders, and of how many waiters, Inspect tells.
const MaxInspected = 1000

// Inspect asks who holds the lock and who waits for it. It changes nothing.
func (l *Lock) Inspect(ctx context.Context) (Status, error) {
	reply, err := l.run(ctx, repeatable, inspectScript, send.Options{}, MaxInspected)
	if err != nil {
		return Status{}, err
	}
	return l.status(reply)
}

// InspectAll is Inspect for many locks of one client, whose requests go to the
// servers together. Each lock has a status or an error.
func InspectAll(
	ctx context.Context, client redis.UniversalClient, locks []*Lock,
) ([]Status, []error) {
	statuses, errs := make([]Status, len(locks)), make([]error, len(locks))
	commands := make([]send.Command, len(locks))
	for i, l := range locks {
		commands[i] = send.Command{
			Script: inspectScript.hash, Keys: l.keys[:], Args: []any{MaxInspected}, Retry: repeatable,
		}
	}
	for i, r := range send.Batch(ctx, client, commands) {
		switch {
		case r.Err == nil:
			statuses[i], errs[i] = locks[i].status(r.Reply)
		case send.IsUnanswered(r.Err):
			errs[i] = r.Err
		default: // by itself, it loads the script and explains the error
			statuses[i], errs[i] = locks[i].Inspect(ctx)
		}
	}
	return statuses, errs
}

// ScanByScript runs one SCAN on the server of client, in a script without keys. A
// hook that adds a prefix may rewrite the pattern and the reply of a plain SCAN, or
// may not. It leaves this one alone.
func ScanByScript(
	ctx context.Context, client redis.UniversalClient, cursor uint64, match string, count int,
) (names []string, next uint64, err error) {
	r := send.Direct(client).Send(ctx, send.Command{
		Script: "return redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', ARGV[3])",
		Args:   []any{cursor, match, count}, BySource: true, Retry: repeatable,
	})
	if r.Err != nil {
		return nil, 0, r.Err
	}
	list, _ := r.Reply.([]any)
	parts := reader{values: list}
	next, err = strconv.ParseUint(parts.text(), 10, 64)
	page := reader{values: parts.list()}
	for len(page.values) > 0 {
		names = append(names, page.text())
	}
	if err != nil || parts.bad || page.bad {
		return nil, 0, unexpected("SCAN", r.Reply)
	}
	return names, next, nil
}

// heldFor has the modes as inspect.lua names them.
var heldFor = map[string]Mode{"read": Read, "write": Write, "permit": Permit}

// status reads the reply to Inspect.
func (l *Lock) status(reply any) (Status, error) {
	s := Status{Key: l.Key()}
	list, _ := reply.([]any)
	parts := reader{values: list}
	if mode := parts.text(); mode != "free" {
		s.Mode, s.Held = heldFor[mode]
		parts.bad = parts.bad || !s.Held
	}
	s.Fence, _ = strconv.ParseInt(parts.text(), 10, 64) // another program may have set it
	holders := reader{values: parts.list()}
	for len(holders.values) > 0 {
		s.Holders = append(s.Holders, Holder{holders.text(), milliseconds(holders.number())})
	}
	s.MoreHolders = int(parts.number())
	pages := reader{values: parts.list()}
	s.MoreWaiting = int(parts.number())
	for now := parts.number(); len(pages.values) > 0; {
		s.Waiting = append(s.Waiting, pages.living(now)...)
	}
	if beyond := len(s.Waiting) - MaxInspected; beyond > 0 {
		s.Waiting, s.MoreWaiting = s.Waiting[:MaxInspected], s.MoreWaiting+beyond
	}
	if parts.bad || holders.bad || pages.bad {
		return Status{}, unexpected("inspect", reply)
	}
	return s, nil
}

// living reads a page of the queue, and returns its waiters that live at now (us).
// waiters.lua has the form of a record, and says which waiters are dead.
func (r *reader) living(now int64) (all []Waiter) {
	queued, records, silent := reader{values: r.list()}, r.list(), r.list()
	for _, record := range records {
		var asked, ttl, reserve, subscribed int64
		var round, mode string
		_, err := fmt.Sscan(fmt.Sprint(record), &asked, &ttl, &round, &reserve, &subscribed, &mode)
		w := Waiter{ID: queued.text()}
		place, _ := strconv.ParseFloat(queued.text(), 64) // a score, which anybody may have set
		mailbox, _, _ := strings.Cut(w.ID, ":")
		switch {
		case err != nil, asked > now, now-asked > ttl*1000,
			subscribed == 1 && slices.Contains(silent, any(Channel(mailbox))):
			continue
		case round != "0" && round[0] == '0':
			w.Mode = Permit
		case mode == modes[Read]:
			w.Mode = Read
		}
		waited := max(0, float64(now)-place) * float64(time.Microsecond)
		w.For = time.Duration(min(waited, float64(MaxTTL)))
		all = append(all, w)
	}
	r.bad = r.bad || queued.bad
	return all
}

// A reader reads the parts of a reply, one after another.
type reader struct {
	values []any
	bad    bool // a part was missing, or of another type
}

func next[T any](r *reader) (value T) {
	if len(r.values) == 0 {
		r.bad = true
		return value
	}
	value, ok := r.values[0].(T)
	r.values, r.bad = r.values[1:], r.bad || !ok
	return value
}

func (r *reader) text() string  { return next[string](r) }
func (r *reader) number() int64 { return next[int64](r) }
func (r *reader) list() []any   { return next[[]any](r) }
