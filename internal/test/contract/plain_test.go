package contract_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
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

// The matrix of plain use: what each call answers in each state of the lock, for
// one caller and for several at once. TestPlainUse fills it in, and compares it
// with testdata/plain.txt, which has a legend. A new call or option brings its
// row, a new state its column.
//
// The tests of systemtest/released run the files plain*_test.go on the last release, so
// these use nothing that it lacks. A file with another name adds the rows of a newer call.

// A plainCall is a row: it locks, calls use while it has the lock, and unlocks.
type plainCall struct {
	name string
	call func(ctx context.Context, p plainLocks, use func()) error
	wait time.Duration // until the context ends; 0: it does not
	opts []warlock.Option
}

// plainLocks are the locks of one process, all with the key of the cell.
type plainLocks struct {
	writes, reads locktest.Locker
	keyed         *warlock.Keyed // has the lock under id
	id            string
	semaphore     func() *warlock.Semaphore // made on first use: it refuses some rows' options

	// For calls that take these as arguments.
	client redis.UniversalClient
	key    string
	opts   []warlock.Option
}

const plainPermits = 2 // of a semaphore

const (
	endsAfter = 2 * time.Second  // the state of a cell ends, and the lock is free
	tooShort  = time.Second      // a context that ends before that
	enough    = 10 * time.Second // and one that does not
)

// plainCalls are all rows.
var plainCalls = slices.Concat(lockCalls, semaphoreCalls)

// lockCalls are the rows that are filled in for each type of lock.
var lockCalls = slices.Concat(
	plainCallsOf("", func(p plainLocks) locktest.Locker { return p.writes }),
	plainCallsOf("R", func(p plainLocks) locktest.Locker { return p.reads }),
	[]plainCall{
		{name: "LockAll", wait: enough, call: lockAll},
		{name: "LockAll, short", wait: tooShort, call: lockAll},
		{name: "DoAll", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
			return p.keyed.DoAll(ctx, []string{p.id, p.id + " too"}, func(context.Context) error { use(); return nil })
		}},
		{name: "WithMaxWait", opts: []warlock.Option{warlock.WithMaxWait(tooShort)}, call: lockContext},
		{name: "WithRetry", opts: []warlock.Option{warlock.WithRetry(3, 3*tooShort/20)},
			call: lockContext},
		{name: "WithRetention", opts: []warlock.Option{warlock.WithRetention(time.Second)}, wait: enough, call: lockContext},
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

// plainCallsOf returns the rows of the calls of one side of a lock.
func plainCallsOf(r string, side func(plainLocks) locktest.Locker) []plainCall {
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
		{name: "Try" + r + "LockContext", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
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

// A plainState is a column. begin brings the lock into the state, and returns what
// ends it.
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
		redistest.Eventually(t, func() bool { return c.s.Do("ZCARD", queue) == int64(1) }, "it waits")
		return other.writes.Unlock
	}},
	{"retained elsewhere", func(t *testing.T, c *plainCell) func() {
		other := c.process(warlock.WithRetention(time.Minute))
		for range 2 { // the first use opens the mailbox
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
		c.s.Do("SET", c.stored(), "the ID of a process that died", "PX", endsAfter.Milliseconds())
		return nothing
	}},
	{"lease lost here", func(t *testing.T, c *plainCell) func() {
		f := c.callers[0].writes
		lease := locktest.MustLock(t, f)
		c.s.Do("DEL", c.stored())
		if err := lease.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Extend returns %v", err)
		}
		return f.Unlock
	}},
	{"key of data", func(_ *testing.T, c *plainCell) func() {
		c.s.Do("HSET", c.stored(), "total", 42)
		return nothing
	}},
	{"server away", func(_ *testing.T, c *plainCell) func() { c.line.Down(); return c.line.Up }},
	{"server frozen", func(_ *testing.T, c *plainCell) func() { c.line.Freeze(); return c.line.Thaw }},
	{"permits held", holdPermits},
}

// A plainVariant is what a program makes of its client. It must change no answer.
// The zero value leaves the client as it is.
type plainVariant struct {
	client func(*redis.Client) redis.UniversalClient
	prefix string // that the client puts in front of keys
}

// A plainCell is one call in one state.
type plainCell struct {
	s       *redistest.Server
	kind    string // of the lock
	variant plainVariant
	id      string         // of its own: all cells may have one server
	line    redistest.Link // of the callers
	log     redistest.Log
	callers []plainLocks
}

func (c *plainCell) key() string { return locktest.Prefix + c.id }

// stored returns the name that the key has on the server.
func (c *plainCell) stored() string { return c.variant.prefix + c.key() }

// process returns the locks of another process, which is not on the callers' line.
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
	p.semaphore = sync.OnceValue(func() *warlock.Semaphore {
		return warlock.NewSemaphore(client, c.key(), plainPermits, locktest.LongTTL, opts...)
	})
	p.writes, p.reads = locktest.Kinds[c.kind](client, locktest.LongTTL, opts...).Lock(c.id)
	return p
}

// The tables: who calls.
var plainCrowds = []struct {
	name                  string
	processes, goroutines int
}{
	{"one caller", 1, 1},
	{"three goroutines at once", 1, 3},
	{"three processes at once", 3, 1},
}

// fill returns what the calls answer, as testdata/plain.txt explains it.
func (c *plainCell) fill(t *testing.T, call plainCall, state plainState, processes, goroutines int) string {
	opts := append(slices.Clone(call.opts), warlock.WithLogger(c.log.Logger()))
	for range processes {
		c.callers = append(c.callers, c.locks(c.line.Client(c.s), opts...))
	}
	end := state.begin(t, c)
	began := time.Now()
	ended := make(chan struct{})
	ends := time.AfterFunc(endsAfter, func() { end(); close(ended) })
	answers := make(chan string)
	var calling sync.WaitGroup
	calling.Add(processes * goroutines) // before the first caller waits for the others
	for _, p := range c.callers {
		for range goroutines {
			go func() { answers <- answerOf(call, p, began, &calling) }()
		}
	}
	count := map[string]int{}
	for range processes * goroutines {
		count[locktest.WaitBy(t, enough, answers, call.name+" returns")]++
	}
	if ends.Stop() {
		end()
	} else {
		<-ended
	}
	c.s.WaitIdle()
	return inOneCell(count, c.log.String() != "")
}

// answerOf makes one call. While it has the lock, it waits for the others: a try of theirs
// finds the lock taken. Calls that wait for the lock end later, so it waits for them for a moment
// only.
func answerOf(call plainCall, p plainLocks, began time.Time, calling *sync.WaitGroup) (answer string) {
	left := sync.OnceFunc(calling.Done)
	defer left()
	ctx, cancel := context.WithCancel(context.Background())
	if call.wait > 0 {
		ctx, cancel = context.WithTimeout(ctx, call.wait)
	}
	defer cancel()
	defer func() {
		if v := recover(); v != nil {
			answer = "panic"
		}
	}()
	err := call.call(ctx, p, func() {
		answer = "yes" + since(began)
		left()
		most := tooShort / 10
		if strings.Contains(call.name, "Try") {
			most = enough
		}
		others := make(chan struct{})
		go func() { calling.Wait(); close(others) }()
		select {
		case <-others:
		case <-time.After(most):
		}
	})
	switch {
	case err != nil && answer != "":
		return answer + " and " + nameOf(err)
	case answer != "":
		return answer
	}
	return nameOf(err) + since(began)
}

// since says when an answer came.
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

// onServer is whether tests run on a real server.
var onServer = os.Getenv("WARLOCK_REDIS_SERVER") != ""

// nameOf returns what err is in the tables.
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

// inOneCell joins the answers of several.
func inOneCell(count map[string]int, logged bool) string {
	var all []string
	for answer, n := range count {
		if n > 1 {
			answer = fmt.Sprint(n, " ", answer)
		}
		all = append(all, answer)
	}
	slices.Sort(all)
	text := strings.Join(all, ", ")
	if logged {
		text += " !"
	}
	return text
}

// TestPlainUse fills in the matrix, on miniredis for two types of locks or on a real
// server for one, and compares it with testdata/plain.txt. With WARLOCK_PLAIN_USE=FILE
// it writes the matrix there instead.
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
	if !onServer { // the types differ only inside the process
		compare(t, "RWMutex", string(want), plainTables(t, "RWMutex", lockCalls))
	}
}

// plainTables returns those rows of the matrix for one type of lock.
func plainTables(t *testing.T, kind string, calls []plainCall) string {
	cells := make([][]string, len(plainCrowds)*len(calls))
	t.Run(kind, func(t *testing.T) {
		for i := range cells {
			cells[i] = make([]string, len(plainStates))
			who, call := plainCrowds[i/len(calls)], calls[i%len(calls)]
			for j, state := range plainStates {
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
			fmt.Fprint(lines, "\n", plainCrowds[i/len(calls)].name)
			for _, state := range plainStates {
				fmt.Fprint(lines, "\t ", state.name)
			}
			fmt.Fprintln(lines)
		}
		fmt.Fprintln(lines, calls[i%len(calls)].name+"\t "+strings.Join(row, "\t "))
	}
	_ = lines.Flush() // to memory
	return text.String()
}

// compare fails the test for each cell of got that want does not have.
func compare(t *testing.T, kind, want, got string) {
	t.Helper()
	known := map[string]string{}
	for cell, answer := range plainCells(want) {
		known[cell] = answer
	}
	for cell, answer := range plainCells(got) {
		if want := known[cell]; answer != want {
			t.Errorf("%s: %s: %q, not %q as in testdata/plain.txt", kind, cell, answer, want)
		}
	}
}

// plainCells yields the cells of tables, and what they hold.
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
				for i, answer := range row[1:] {
					if !yield(head[0]+", "+row[0]+", "+head[i+1], answer) {
						return
					}
				}
			}
		}
	}
}
