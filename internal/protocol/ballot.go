package protocol

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/send"
)

// EpochKey is the key in which a server of a quorum says what it remembers.
const EpochKey = "warlock:quorum:memory"

// NewVoter is [Over] for a server of a quorum.
func NewVoter(sender send.Sender, key string) (*Lock, error) {
	l, err := NewWithSender(sender, key)
	if err == nil {
		l.votes = true
	}
	return l, err
}

// TakeVotingChanges returns nothing: callers learn of all that ails a single server.
func (l *Lock) TakeVotingChanges() []VotingChange { return nil }

// EpochLock returns the memory of a server of a quorum. Only Recollect, Remember and Probe may be
// called.
func EpochLock(sender send.Sender) *Lock {
	l := &Lock{sender: sender}
	l.keys[0] = EpochKey
	return l
}

// memoryLifetime is how long a memory outlives its last use.
const memoryLifetime = 7 * 24 * time.Hour

// A Ballot asks one server of a quorum for its vote.
type Ballot struct {
	Request
	Token int64 // the fencing token that the client proposes
	Epoch Epoch // of the server, as the client has read it. Zero: the server forgets nothing
}

// RepairRound is the Round of a Ballot of an ID that holds the lock on a majority.
const RepairRound = -1

// A Vote is the answer to a Ballot.
type Vote struct {
	Grant                  // Granted with the Ballot's token, or refused
	PrevFence    int64     // if Granted: the fence before; 0: there was none
	TokenTooLow  bool      // neither: the token is not above Floor
	LastToken    int64     // of the server, if Low
	Held         bool      // if Low: the ID has the lock there by an earlier grant, up to Floor
	EpochChanged bool      // neither: the Memory is another by now
	Now          time.Time // by the server's clock; zero: it did not say
}

// A VotingChange is what people are to read of a server of a quorum: that it does not vote, though a
// majority does.
type VotingChange struct {
	Server string
	Err    error // why it does not vote; nil: it votes again
}

// Refused reports whether the server has refused the lock to the ID: only then it says
// anything of the ID's place, and of its mailbox.
func (v Vote) Refused() bool { return !v.Granted && !v.TokenTooLow && !v.EpochChanged }

// Vote asks for the server's vote, once.
func (l *Lock) Vote(ctx context.Context, b Ballot) (Vote, error) {
	counted := 0
	if b.CheckSubscribed {
		counted = 1
	}
	reply, err := l.runOver(send.WithoutDeadline(ctx), ballotScript, b.ID, b.TTL.Milliseconds(),
		fenceTTL(b.TTL), b.Reserve, b.Round, b.Position, counted, modes[b.Mode],
		b.Token, b.Epoch.text(), b.Epoch.RunID)
	if err != nil {
		return Vote{}, err
	}
	l.serve()
	vote, err := voted(reply, b.Token)
	if err == nil {
		l.rights.note(waysOf(&b.Request, nil, &vote.Grant))
	}
	return vote, err
}

// voted reads the reply to a ballot with that token.
func voted(reply any, token int64) (Vote, error) {
	if before, ok := reply.(int64); ok {
		return Vote{Grant: Grant{Granted: true, Token: token}, PrevFence: before}, nil
	}
	parts, _ := reply.([]any)
	switch len(parts) {
	case 1:
		return Vote{EpochChanged: true}, nil
	case 3:
		now, ok := parts[0].(int64)
		text, _ := parts[1].(string)
		floor, err := strconv.ParseInt(text, 10, 64)
		if ok && err == nil {
			held := parts[2] == int64(1)
			return Vote{TokenTooLow: true, LastToken: floor, Held: held, Now: time.UnixMicro(now)}, nil
		}
	case 6:
		now, ok := parts[5].(int64)
		grant, is := refusal(parts[:5])
		if ok && is {
			return Vote{Grant: grant, Now: time.UnixMicro(now)}, nil
		}
	}
	return Vote{}, unexpected("a ballot", reply)
}

// A VoteReturn gives a lock back on one server of a quorum.
type VoteReturn struct {
	Request       // with a Round above 0 the ID goes on waiting at its Place, with 0 it leaves
	Fence   int64 // that the fence goes back to; 0: it stays; NoFence: there was none
	Only    int64 // concede only a grant whose highest token is this one; 0: any

	// Next is the token with which the server hands the lock off to the first waiter, if it has
	// this Memory still. 0: it hands it to nobody.
	Next  int64
	Epoch Epoch
}

// NoFence is the Fence of a Concession after a grant before which there was none.
const NoFence = -1

// ReturnVote gives the lock back if the ID holds it, and hands it off to the first waiter, or
// tells that. It makes one request. It returns ErrNotHeld if the ID does not hold the lock.
func (l *Lock) ReturnVote(ctx context.Context, c VoteReturn) error {
	lifetime := fenceTTL(c.TTL)
	if c.Round == 0 {
		lifetime = floorLifetime
	}
	return yes(l.runOver(ctx, concedeScript, c.ID, c.TTL.Milliseconds(), lifetime,
		c.Reserve, c.Round, c.Position, 0, modes[c.Mode], c.Fence, c.Only,
		c.Next, c.Epoch.text(), c.Epoch.RunID))
}

// runOver is run for a script that has the memory as a seventh key. go-redis does not
// repeat the request.
func (l *Lock) runOver(ctx context.Context, s script, args ...any) (any, error) {
	keys := append(l.keys[:keyCount:keyCount], EpochKey)
	return l.runKeys(ctx, send.Once, s, send.Options{}, keys, args)
}

// A Epoch says from when on a server of a quorum may vote, as it has forgotten nothing since.
type Epoch struct {
	RunID string        // the run ID of the server; "": not known
	From  int64         // by the server's clock (ms of Unix time); 0: since ever
	TTL   time.Duration // the longest of a lease that it may vote for
}

// text returns the memory as the server keeps it; "": none.
func (m Epoch) text() string {
	if m == (Epoch{}) {
		return ""
	}
	return fmt.Sprintf("%s %d %d", m.RunID, m.From, m.TTL.Milliseconds())
}

// parseMemory reads a memory. The result is zero if there is none.
func parseMemory(text string) (m Epoch) {
	parts := strings.Split(text, " ")
	if len(parts) != 3 {
		return m
	}
	since, err := strconv.ParseInt(parts[1], 10, 64)
	ms, failed := strconv.ParseInt(parts[2], 10, 64)
	if err != nil || failed != nil || ms <= 0 {
		return m
	}
	return Epoch{parts[0], since, milliseconds(ms)}
}

// A ServerInfo is what a server of a quorum says of itself.
type ServerInfo struct {
	Epoch         Epoch         // zero: none
	RunID         string        // the run ID of the server; "": not known
	Uptime        time.Duration // for how long it has run, within a second; negative: not known
	Now           time.Time     // by its clock
	CannotPublish error         // why the client may not publish; nil: it may
	RunIDHidden   error         // why nobody can tell that the server came back with old data; nil: Run tells
	written       string        // the text of the memory
}

// ReadEpoch asks the server of the lock what it remembers.
func (l *Lock) ReadEpoch(ctx context.Context, mailbox string) (ServerInfo, error) {
	return l.recollect(ctx, mailbox, "", "")
}

// WriteEpoch has the server of the lock remember m from now on, in place of what it
// said. If that is another by now, it stays. Remember returns what stands.
func (l *Lock) WriteEpoch(
	ctx context.Context, mailbox string, said ServerInfo, m Epoch,
) (ServerInfo, error) {
	return l.recollect(ctx, mailbox, said.written, m.text())
}

// runMemory runs the script of the memory. It repeats a request that failed on its way, but does
// not dial for as long as go-redis would.
func (l *Lock) runMemory(ctx context.Context, args ...any) (reply any, err error) {
	var pauses backoff.Backoff
	for repeats := send.MaxRetries(l.sender.Client()); ; repeats-- {
		reply, err = l.runKeys(ctx, send.Once, memoryScript, send.Options{}, []any{EpochKey}, args)
		if repeats <= 0 || !isRepeated(err) || !backoff.Sleep(ctx, pauses.NextJittered()) {
			return reply, err
		}
	}
}

func (l *Lock) recollect(ctx context.Context, mailbox, before, after string) (ServerInfo, error) {
	reply, err := l.runMemory(ctx, Channel(mailbox), before, after, memoryLifetime.Milliseconds())
	if err != nil {
		return ServerInfo{}, err
	}
	l.served.Store(true) // the memory alone: locks may need more
	parts, _ := reply.([]any)
	if len(parts) != 6 {
		return ServerInfo{}, unexpected("the quorum epoch", reply)
	}
	texts := make(map[int]string)
	for _, i := range []int{0, 1, 4, 5} {
		texts[i], _ = parts[i].(string)
	}
	up, _ := parts[2].(int64)
	now, ok := parts[3].(int64)
	if !ok {
		return ServerInfo{}, unexpected("the quorum epoch", reply)
	}
	r := ServerInfo{
		Epoch: parseMemory(texts[0]), RunID: texts[1], Uptime: time.Duration(up) * time.Second,
		Now: time.UnixMilli(now), written: texts[0],
	}
	if texts[4] != "" {
		r.CannotPublish = fmt.Errorf("PUBLISH in a script: %s", texts[4])
	}
	r.RunIDHidden = hidden(r.RunID, texts[5])
	return r, nil
}

// inMemory is what a miniredis answers in place of its run ID. It never comes back with old
// data: it loses its memory whenever it loses anything else.
const inMemory = "section (server) is not supported"

// hidden returns the Hidden of a Recollection. problem is the error of INFO; "": there is none.
func hidden(run, problem string) error {
	switch {
	case run != "" || strings.Contains(problem, inMemory):
		return nil
	case problem == "":
		problem = "it has no run_id"
	}
	return surprise("INFO in a script: " + problem)
}

// IsDenied reports whether err says that the user may not use a command.
func IsDenied(err error) bool {
	return objectionOf(err).advice == noperm
}

// A momentary error is Passing, and says that no request is under way.
type momentary string

func (e momentary) Error() string { return string(e) }

// RedisError makes it a redis.Error: what it says is known.
func (momentary) RedisError() {}

// TransientError returns an error that waiting mends, and after which no request may still run.
func TransientError(problem string) error { return momentary(problem) }

// A hopeless error is Final, with an advice of its own.
type hopeless struct {
	error
	advice string
}

func (e hopeless) Unwrap() error { return e.error }

// PermanentError returns an error that no waiting mends. advice says what a user can do.
func PermanentError(problem, advice string) error { return hopeless{errors.New(problem), advice} }
