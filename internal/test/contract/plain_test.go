package contract_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The plain-use matrix records the outcome of every call in every lock state, for one caller
// and for concurrent callers. TestPlainUse compares it with testdata/plain.txt, which has a
// legend. Add a row for each new call or option, and a column for each new state.
//
// systemtest/released runs plain*_test.go against the last release, so these files may
// only use that release's API. Add the rows for newer calls in a file with another name.

// A plainCall is a row of the matrix. It locks, calls use, and unlocks.
type plainCall struct {
	name string
	call func(ctx context.Context, p plainLocks, use func()) error
	wait time.Duration // context timeout, or 0 for none
	opts []warlock.Option
}

// plainLocks holds one process's locks, all on the cell's key.
type plainLocks struct {
	writes, reads locktest.Locker
	keyed         *warlock.Keyed // its lock for id is the cell's key
	id            string
	semaphore     func() *warlock.Semaphore // created lazily, as it rejects some rows' options

	// Arguments for package-level functions such as Acquire.
	client redis.UniversalClient
	key    string
	opts   []warlock.Option
}

const plainPermits = 2 // semaphore limit

const (
	endsAfter = 2 * time.Second  // when a cell's state ends and the lock becomes free
	tooShort  = time.Second      // a timeout that expires before then
	enough    = 10 * time.Second // a timeout that does not
)

var plainCalls = slices.Concat(
	lockCalls,
	semaphoreCalls,
	doCalls("Do(key)"),
	doCalls("Do(key, limit)", warlock.WithLimit(plainPermits)),
	acquireCalls("Acquire()"),
	acquireCalls("Acquire(shared)", warlock.WithShared()),
	acquireCalls("Acquire(limit)", warlock.WithLimit(plainPermits)),
)

// lockCalls are the rows that run on every lock type.
var lockCalls = slices.Concat(
	plainCallsFor("", func(p plainLocks) locktest.Locker { return p.writes }),
	plainCallsFor("R", func(p plainLocks) locktest.Locker { return p.reads }),
	[]plainCall{
		{name: "LockAll", wait: enough, call: lockAll},
		{name: "LockAll, short", wait: tooShort, call: lockAll},
		{name: "DoAll", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
			return p.keyed.DoAll(ctx, []string{p.id, p.id + " too"},
				func(context.Context) error { use(); return nil })
		}},
		{name: "WithMaxWait", opts: []warlock.Option{warlock.WithMaxWait(tooShort)}, call: lockContext},
		{name: "WithRetry", opts: []warlock.Option{warlock.WithRetry(3, 3*tooShort/20)},
			call: lockContext},
		{name: "WithRetention", opts: []warlock.Option{warlock.WithRetention(time.Second)},
			wait: enough, call: lockContext},
	},
)

func lockContext(ctx context.Context, p plainLocks, use func()) error {
	if err := p.writes.LockContext(ctx); err != nil {
		return err
	}
	use()
	return p.writes.UnlockContext(ctx)
}

func lockAll(ctx context.Context, p plainLocks, use func()) error {
	unlock, err := p.keyed.LockAll(ctx, p.id, p.id+" too")
	if err != nil {
		return err
	}
	use()
	unlock()
	return nil
}

// plainCallsFor returns the rows for the write side (r is "") or read side ("R") of a lock.
func plainCallsFor(r string, side func(plainLocks) locktest.Locker) []plainCall {
	lock := func(ctx context.Context, p plainLocks, use func()) error {
		f := side(p)
		if err := f.LockContext(ctx); err != nil {
			return err
		}
		use()
		return f.UnlockContext(ctx)
	}
	do := func(ctx context.Context, p plainLocks, use func()) error {
		return side(p).Do(ctx, func(context.Context) error { use(); return nil })
	}
	calls := []plainCall{
		{name: r + "Lock", call: func(_ context.Context, p plainLocks, use func()) error {
			f := side(p)
			f.Lock()
			use()
			f.Unlock()
			return nil
		}},
		{name: r + "LockContext", wait: enough, call: lock},
		{name: r + "LockContext, short", wait: tooShort, call: lock},
		{name: "Try" + r + "Lock", call: func(_ context.Context, p plainLocks, use func()) error {
			if f := side(p); f.TryLock() {
				use()
				f.Unlock()
			}
			return nil
		}},
		{name: "Try" + r + "LockContext", wait: enough, call: func(
			ctx context.Context, p plainLocks, use func(),
		) error {
			f := side(p)
			locked, err := f.TryLockContext(ctx)
			if locked {
				use()
				return f.UnlockContext(ctx)
			}
			return err
		}},
		{name: r + "Do", wait: enough, call: do},
		{name: r + "Do, short", wait: tooShort, call: do},
	}
	if r == "" {
		calls = append(calls, plainCall{
			name: "TryDo", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
				_, err := p.writes.TryDo(ctx, func(context.Context) error { use(); return nil })
				return err
			},
		})
	}
	return calls
}

// A plainState is a column. begin sets up the state and returns a function that ends it.
type plainState struct {
	name  string
	begin func(t *testing.T, c *plainCell) (end func())
}

func nothing() {}

var plainStates = []plainState{
	{"free", func(*testing.T, *plainCell) func() { return nothing }},
	{"locked here", func(t *testing.T, c *plainCell) func() {
		locktest.MustLock(t, c.callers[0].writes)
		return c.callers[0].writes.Unlock
	}},
	{"read here", func(t *testing.T, c *plainCell) func() {
		locktest.MustLock(t, c.callers[0].reads)
		return c.callers[0].reads.Unlock
	}},
	{"locked elsewhere", func(t *testing.T, c *plainCell) func() {
		other := c.process()
		locktest.MustLock(t, other.writes)
		return other.writes.Unlock
	}},
	{"read elsewhere", func(t *testing.T, c *plainCell) func() {
		other := c.process()
		locktest.MustLock(t, other.reads)
		return other.reads.Unlock
	}},
	{"waited for", func(t *testing.T, c *plainCell) func() {
		other, third := c.process(), c.process()
		locktest.MustLock(t, other.writes)
		go func() {
			if third.writes.LockContext(t.Context()) == nil {
				third.writes.Unlock()
			}
		}()
		queue := c.variant.prefix + "warlock:{" + c.key() + "}:queue"
		redistest.Eventually(t, func() bool { return c.s.Do("ZCARD", queue) == int64(1) }, "it is queued")
		return other.writes.Unlock
	}},
	{"retained elsewhere", func(t *testing.T, c *plainCell) func() {
		other := c.process(warlock.WithRetention(time.Minute))
		for range 2 { // the first use starts the subscriber
			locktest.MustLock(t, other.writes)
			locktest.MustUnlock(t, other.writes)
			c.s.WaitIdle()
		}
		if c.s.Get(c.stored()) == "" {
			t.Fatal("the lock is not retained")
		}
		return nothing
	}},
	{"holder dead", func(_ *testing.T, c *plainCell) func() {
		c.s.Do("SET", c.stored(), "the ID of a crashed process", "PX", endsAfter.Milliseconds())
		return nothing
	}},
	{"lease lost here", func(t *testing.T, c *plainCell) func() {
		f := c.callers[0].writes
		lease := locktest.MustLock(t, f)
		c.s.Do("DEL", c.stored())
		if err := lease.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Extend: %v, want ErrLeaseLost", err)
		}
		return f.Unlock
	}},
	{"key of data", func(_ *testing.T, c *plainCell) func() {
		c.s.Do("HSET", c.stored(), "total", 42)
		return nothing
	}},
	{"server away", func(_ *testing.T, c *plainCell) func() { c.link.Down(); return c.link.Up }},
	{"server frozen", func(_ *testing.T, c *plainCell) func() { c.link.Freeze(); return c.link.Thaw }},
	{"permits held", holdPermits},
}

// A plainVariant wraps the client as an application might, which must not
// change any outcome. The zero value leaves the client unwrapped.
type plainVariant struct {
	client func(*redis.Client) redis.UniversalClient
	prefix string               // key prefix that the client adds
	warm   func(*warlock.Keyed) // if not nil, is called with each new Keyed
}

// A plainCell is one call in one state.
type plainCell struct {
	s       *redistest.Server
	kind    string // lock type
	variant plainVariant
	id      string         // unique, because cells may share a server
	link    redistest.Link // the callers' network link
	log     redistest.Log
	callers []plainLocks
}

func (c *plainCell) key() string { return locktest.Prefix + c.id }

func (c *plainCell) stored() string { return c.variant.prefix + c.key() }

// process returns the locks of another process, which does not use the callers' link.
func (c *plainCell) process(opts ...warlock.Option) plainLocks {
	return c.locks(c.s.Client(), append(opts, warlock.WithLogger(slog.New(slog.DiscardHandler)))...)
}

func (c *plainCell) locks(plain *redis.Client, opts ...warlock.Option) plainLocks {
	client := redis.UniversalClient(plain)
	if c.variant.client != nil {
		client = c.variant.client(plain)
	}
	p := plainLocks{id: c.id, client: client, key: c.key(), opts: opts}
	p.keyed = warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, opts...)
	if c.variant.warm != nil {
		c.variant.warm(p.keyed)
	}
	p.semaphore = sync.OnceValue(func() *warlock.Semaphore {
		return warlock.NewSemaphore(client, c.key(), plainPermits, locktest.LongTTL, opts...)
	})
	p.writes, p.reads = locktest.Kinds[c.kind](client, locktest.LongTTL, opts...).Lock(c.id)
	return p
}

// plainCallers has one entry for each table of the matrix.
var plainCallers = []struct {
	name                  string
	processes, goroutines int
}{
	{"one caller", 1, 1},
	{"three goroutines at once", 1, 3},
	{"three processes at once", 3, 1},
}

// fill runs the cell and returns its outcomes in the notation of testdata/plain.txt.
func (c *plainCell) fill(
	t *testing.T, call plainCall, state plainState, processes, goroutines int,
) string {
	opts := append(slices.Clone(call.opts), warlock.WithLogger(c.log.Logger()))
	for range processes {
		c.callers = append(c.callers, c.locks(c.link.Client(c.s), opts...))
	}
	end := state.begin(t, c)
	began := time.Now()
	ended := make(chan struct{})
	ends := time.AfterFunc(endsAfter, func() { end(); close(ended) })
	outcomes := make(chan string)
	var calling sync.WaitGroup
	calling.Add(processes * goroutines) // before the first caller waits for the others
	for _, p := range c.callers {
		for range goroutines {
			go func() { outcomes <- outcomeOf(call, p, began, &calling) }()
		}
	}
	count := map[string]int{}
	for range processes * goroutines {
		count[locktest.WaitWithin(t, enough, outcomes, call.name+" returns")]++
	}
	if ends.Stop() {
		end()
	} else {
		<-ended
	}
	c.s.WaitIdle()
	return formatCell(count, c.log.String() != "")
}

// outcomeOf makes one call. If it gets the lock, it holds it until the other
// callers have an outcome, so that their attempts find it busy. Blocking calls
// cannot finish before it unlocks, so it waits only briefly for those.
func outcomeOf(
	call plainCall, p plainLocks, began time.Time, calling *sync.WaitGroup,
) (outcome string) {
	left := sync.OnceFunc(calling.Done)
	defer left()
	ctx, cancel := context.WithCancel(context.Background())
	if call.wait > 0 {
		ctx, cancel = context.WithTimeout(ctx, call.wait)
	}
	defer cancel()
	defer func() {
		if v := recover(); v != nil {
			outcome = "panic"
		}
	}()
	err := call.call(ctx, p, func() {
		outcome = "yes" + since(began)
		left()
		limit := tooShort / 10
		if strings.Contains(call.name, "Try") {
			limit = enough
		}
		others := make(chan struct{})
		go func() { calling.Wait(); close(others) }()
		select {
		case <-others:
		case <-time.After(limit):
		}
	})
	switch {
	case err != nil && outcome != "":
		return outcome + " and " + nameOf(err)
	case outcome != "":
		return outcome
	}
	return nameOf(err) + since(began)
}

// since returns the suffix that marks how long a call took.
func since(began time.Time) string {
	switch took := time.Since(began); {
	case took < tooShort-tooShort/10:
		return ""
	case took < endsAfter:
		return " +"
	case took < endsAfter+time.Second:
		return " ++"
	}
	return " +++"
}

var onServer = os.Getenv("WARLOCK_REDIS_SERVER") != ""

// nameOf returns the name of err in the tables.
func nameOf(err error) string {
	switch {
	case err == nil:
		return "no"
	case errors.Is(err, warlock.ErrUnavailable):
		return "away"
	case errors.Is(err, warlock.ErrLeaseLost):
		return "lost"
	case errors.As(err, new(*warlock.BusyError)):
		return "busy"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, warlock.ErrNotAcquired):
		return "late"
	}
	return "error"
}

func formatCell(count map[string]int, logged bool) string {
	var all []string
	for outcome, n := range count {
		if n > 1 {
			outcome = fmt.Sprint(n, " ", outcome)
		}
		all = append(all, outcome)
	}
	slices.Sort(all)
	text := strings.Join(all, ", ")
	if logged {
		text += " !"
	}
	return text
}

// TestPlainUse computes the matrix, for two lock types on miniredis or one on a real server,
// and compares it with testdata/plain.txt. WARLOCK_PLAIN_USE=FILE writes it to FILE instead.
func TestPlainUse(t *testing.T) {
	file := os.Getenv("WARLOCK_PLAIN_USE")
	want, err := os.ReadFile("testdata/plain.txt")
	if err != nil && file == "" {
		t.Fatal(err)
	}
	got := plainTables(t, "Keyed", plainCalls)
	if file != "" {
		if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
		return
	}
	compare(t, "Keyed", string(want), got)
	if !onServer { // the types differ only in process-local code
		compare(t, "RWMutex", string(want), plainTables(t, "RWMutex", lockCalls))
	}
}

// notRun is the content of a cell that is not in the sample.
const notRun = "not run"

// inPlainSample reports whether to run a cell. The sample has each row and each column of each
// table. A file that is being written needs all cells.
func inPlainSample(table, row, column int) bool {
	const oneIn = 10 // at most len(plainStates)
	return (3*table+row+column)%oneIn == 0 ||
		redistest.AllCases() || os.Getenv("WARLOCK_PLAIN_USE") != ""
}

// plainTables formats the matrix of the given calls for one lock type.
func plainTables(t *testing.T, kind string, calls []plainCall) string {
	cells := make([][]string, len(plainCallers)*len(calls))
	t.Run(kind, func(t *testing.T) {
		for i := range cells {
			cells[i] = make([]string, len(plainStates))
			who, call := plainCallers[i/len(calls)], calls[i%len(calls)]
			for j, state := range plainStates {
				if !inPlainSample(i/len(calls), i%len(calls), j) {
					cells[i][j] = notRun
					continue
				}
				t.Run(who.name+"/"+call.name+"/"+state.name, func(t *testing.T) {
					t.Parallel()
					redistest.InBubbleWithScripts(t, func(t *testing.T, s *redistest.Server) {
						c := &plainCell{s: s, kind: kind, id: fmt.Sprint(i, ".", j)}
						cells[i][j] = c.fill(t, call, state, who.processes, who.goroutines)
					})
				})
			}
		}
	})
	text := new(strings.Builder)
	lines := tabwriter.NewWriter(text, 0, 0, 1, ' ', tabwriter.Debug)
	for i, row := range cells {
		if i%len(calls) == 0 {
			fmt.Fprint(lines, "\n", plainCallers[i/len(calls)].name)
			for _, state := range plainStates {
				fmt.Fprint(lines, "\t ", state.name)
			}
			fmt.Fprintln(lines)
		}
		fmt.Fprintln(lines, calls[i%len(calls)].name+"\t "+strings.Join(row, "\t "))
	}
	_ = lines.Flush() // a strings.Builder cannot fail
	return text.String()
}

// compare fails the test for each cell of got that differs from want.
func compare(t *testing.T, kind, want, got string) {
	t.Helper()
	known := maps.Collect(plainCells(want))
	for cell, outcome := range plainCells(got) {
		if want := known[cell]; outcome != want && outcome != notRun {
			t.Errorf("%s: %s: %q, not %q as in testdata/plain.txt", kind, cell, outcome, want)
		}
	}
}

// plainCells yields the name and content of each cell in text.
func plainCells(text string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		var head []string
		for line := range strings.Lines(text) {
			row := strings.Split(line, "|")
			for i := range row {
				row[i] = strings.TrimSpace(row[i])
			}
			switch {
			case len(row) == 1:
				head = nil
			case head == nil:
				head = row
			default:
				for i, outcome := range row[1:] {
					if !yield(head[0]+", "+row[0]+", "+head[i+1], outcome) {
						return
					}
				}
			}
		}
	}
}
