package sim

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2/proto"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

var replays = flag.Int("replays", sample, "how many runs TestReplayOnRedis replays")

// The first sample replayable seeds from firstReplay cover every replayable fault.
const firstReplay, sample = 570, 25

// Given the same commands at the same times, a real server sends the same replies
// and holds the same data as the simulated servers.
func TestReplayOnRedis(t *testing.T) {
	r, seeds := newReplay(t), *replays
	replayed, faults := 0, make(map[string]int)
	record(t, job{From: firstReplay, Step: 1, Most: seeds}, func(result *Result) {
		for _, recording := range result.Recordings {
			if err := r.play(recording); err != nil {
				t.Errorf("seed %d, %s: %v", result.Seed, recording.Server, err)
			}
		}
		replayed++
		for kind, n := range result.Faults {
			faults[kind] += n
		}
	})
	t.Logf("%d runs with the faults %s: %v", replayed, counts(faults), r.compared)
	if replayed != seeds {
		t.Errorf("%d runs were replayed, want %d", replayed, seeds)
	}
	if seeds < sample {
		return
	}
	for k := range numKinds {
		possible := (&Plan{Faults: []Fault{{Kind: k}}}).replayable()
		if possible && faults[k.String()] == 0 {
			t.Errorf("no run had the fault %v", k)
		}
	}
}

// A replay detects a changed or missing reply or message, and changed data.
func TestReplayDetectsDifferences(t *testing.T) {
	r := newReplay(t)
	var recording *Recording
	record(t, job{From: 4, Step: 1, Most: 1}, func(result *Result) {
		recording = result.Recordings[0]
	})
	if err := r.play(recording); err != nil {
		t.Fatal(err)
	}
	isToken := func(e Entry) bool {
		return e.Kind == replied && bytes.HasPrefix(e.Text, []byte("$16\r\n17"))
	}
	isMessage := func(e Entry) bool { return e.Kind == replied && isPush(e.Text) }
	hasData := func(e Entry) bool { return e.Kind == observed && len(e.Text) > 0 }
	for _, test := range []struct {
		name  string
		finds func(Entry) bool // selects the entry to alter
		as    func(Entry) []Entry
	}{
		{"another token", isToken, otherDigit},
		{"another message", isMessage, otherDigit},
		{"no token", isToken, none},
		{"no message", isMessage, none},
		{"other data", hasData, otherDigit},
	} {
		all := recording.Entries
		i := slices.IndexFunc(all, test.finds)
		if i < 0 {
			t.Fatalf("%s: the recording has no such entry", test.name)
		}
		err := r.play(&Recording{Entries: slices.Concat(all[:i], test.as(all[i]), all[i+1:])})
		if err == nil {
			t.Errorf("%s: the replay finds no difference", test.name)
		}
	}
}

func none(Entry) []Entry { return nil }

// otherDigit changes the last digit in an entry.
func otherDigit(e Entry) []Entry {
	e.Text = slices.Clone(e.Text)
	e.Text[bytes.LastIndexAny(e.Text, "0123456789")] ^= 1 // swap even and odd
	return []Entry{e}
}

// Recording does not change a run's digest.
func TestRecordingAltersNothing(t *testing.T) {
	needSoak(t)
	differ := 0
	record(t, job{From: 1, Step: 1, Most: 5, Again: 1}, func(result *Result) {
		if result.Differs {
			differ++
		}
	})
	if differ > 1 { // see TestSeedsRepeat
		t.Errorf("%d runs of 5 changed when recorded", differ)
	}
}

// record runs a job in a worker, with recording enabled.
func record(t *testing.T, j job, take func(*Result)) {
	t.Helper()
	j.Record = true
	if err := (&Search{Program: os.Args[0]}).runWorker(t.Context(), j, take); err != nil {
		t.Fatal(err)
	}
}

// A replay replays recordings on a real server, one after another.
type replay struct {
	server   *redistest.Server
	compared compared
	links    map[string]*replayLink // the recording's links, by name
	keys     []string               // keys used by the recording so far
}

// compared counts what a replay has compared.
type compared struct{ recordings, links, batches, replies, messages, states int }

func (c compared) String() string {
	return fmt.Sprintf("%d recordings with %d links and %d batches; "+
		"%d replies, %d messages and the data at %d times compared",
		c.recordings, c.links, c.batches, c.replies, c.messages, c.states)
}

func newReplay(t *testing.T) *replay {
	return &replay{server: redistest.StartWithClock(t)}
}

// play replays a recording on an empty server. It returns the first difference.
func (r *replay) play(recording *Recording) error {
	r.compared.recordings++
	r.links, r.keys = make(map[string]*replayLink), nil
	defer func() {
		for _, l := range r.links {
			l.conn.Close()
		}
	}()
	if err := r.setMode(healthy); err != nil {
		return err
	}
	r.server.Do("FLUSHALL")
	r.server.Do("SCRIPT", "FLUSH")
	for i, e := range recording.Entries {
		if err := r.step(e); err != nil {
			return fmt.Errorf("entry %d of %d, at %v: %w",
				i, len(recording.Entries), e.At.Sub(serverEpoch), err)
		}
	}
	return nil
}

// step replays an entry.
func (r *replay) step(e Entry) error {
	r.server.StopClock(e.At)
	switch e.Kind {
	case requested:
		return r.request(e)
	case replied:
		return r.compare(e)
	case linkEnded:
		return r.end(e.Link)
	case observed:
		return r.observe(e)
	case flushed:
		r.server.Do("SCRIPT", "FLUSH")
	case emptied:
		r.server.Do("FLUSHALL")
	case modeSet:
		return r.setMode(mode(e.Text))
	case clockMoves:
		// When the clock is set back, expired keys reappear in Redis but not in
		// miniredis, unless they have been accessed.
		if len(r.keys) > 0 {
			r.server.Do(slices.Concat([]any{"EXISTS"}, anys(r.keys))...)
		}
	}
	return nil
}

// setMode puts the real server into mode m, by limiting its memory or by making
// it a replica of an unreachable master.
func (r *replay) setMode(m mode) error {
	const nothing, everything = "0", "1"
	limit, master := nothing, []any{"REPLICAOF", "NO", "ONE"}
	switch m {
	case outOfMemory:
		limit = everything
	case readOnly:
		master = []any{"REPLICAOF", "127.0.0.1", "1"}
	case healthy:
	default:
		return fmt.Errorf("a real server cannot be made to reply %q", m)
	}
	r.server.Do(master...)
	r.server.Do("CONFIG", "SET", "maxmemory", limit)
	return nil
}

func anys(words []string) (all []any) {
	for _, w := range words {
		all = append(all, w)
	}
	return all
}

// observe compares the data of the server.
func (r *replay) observe(e Entry) error {
	r.compared.states++
	reply, ok := r.server.Do("EVAL", observation, 0).([]any)
	if !ok {
		return fmt.Errorf("the observation returns %v", reply)
	}
	var lines []string
	for _, key := range reply {
		fields := key.([]any)
		values := fields[2].([]any)
		var parts []string
		for i := 0; i < len(values); i += 2 {
			part := fmt.Sprint(values[i])
			if i+1 < len(values) {
				part += fmt.Sprint(" = ", values[i+1])
			}
			parts = append(parts, part)
		}
		lines = append(lines, stateLine(fields[0].(string), max(0, fields[1].(int64)), parts))
	}
	slices.Sort(lines)
	want := strings.Split(string(e.Text), "\n")
	slices.Sort(want)
	if got := strings.Join(lines, "\n"); got != strings.Join(want, "\n") {
		return fmt.Errorf("the data differs; miniredis:\n%s\nRedis:\n%s", e.Text, got)
	}
	return nil
}

// observation returns each key, with its PTTL and its value.
const observation = `
local all = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
  local kind, value = redis.call('TYPE', key).ok
  if kind == 'hash' then
    value = redis.call('HGETALL', key)
  elseif kind == 'zset' then
    value = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
  else
    value = {redis.call('GET', key)}
  end
  table.insert(all, {key, redis.call('PTTL', key), value})
end
return all`

// A replayLink is the connection that stands for a link of a recording.
type replayLink struct {
	name    string
	conn    net.Conn
	in      *bufio.Reader
	id      string   // the connection's CLIENT ID
	sent    []byte   // an incomplete command
	waiting []string // names of the commands that await replies
	replied []byte   // an incomplete reply from the recording
}

// request sends a frame.
func (r *replay) request(e Entry) error {
	l, err := r.link(e.Link)
	if err != nil {
		return err
	}
	if _, err := l.conn.Write(e.Text); err != nil {
		return err
	}
	for _, key := range keysOf(scriptsOf(e.Text)) {
		if !slices.Contains(r.keys, key) {
			r.keys = append(r.keys, key)
		}
	}
	var commands []string
	commands, l.sent = values(append(l.sent, e.Text...))
	if len(commands) > 1 {
		r.compared.batches++
	}
	for _, c := range commands {
		words, err := proto.ReadStrings(c)
		if err != nil {
			return err
		}
		l.waiting = append(l.waiting, strings.ToLower(words[0]))
	}
	return nil
}

// link returns a link's connection, dialing it on first use.
func (r *replay) link(name string) (*replayLink, error) {
	if l := r.links[name]; l != nil {
		return l, nil
	}
	conn, err := net.Dial("tcp", r.server.Addr)
	if err != nil {
		return nil, err
	}
	r.compared.links++
	l := &replayLink{name: name, conn: conn, in: bufio.NewReader(conn)}
	r.links[name] = l
	reply, err := l.send("CLIENT", "ID")
	if err != nil {
		return nil, err
	}
	l.id = strings.Trim(reply, ":\r\n")
	return l, l.conn.SetDeadline(time.Time{})
}

// send sends a command that is not in the recording, and returns the next reply.
func (l *replayLink) send(words ...string) (string, error) {
	if err := l.conn.SetDeadline(time.Now().Add(redistest.HangTimeout)); err != nil {
		return "", err
	}
	var text strings.Builder
	fmt.Fprintf(&text, "*%d\r\n", len(words))
	for _, w := range words {
		fmt.Fprintf(&text, "$%d\r\n%s\r\n", len(w), w)
	}
	if _, err := l.conn.Write([]byte(text.String())); err != nil {
		return "", err
	}
	return proto.Read(l.in)
}

// compare compares what the server writes to a link.
func (r *replay) compare(e Entry) error {
	l, err := r.link(e.Link)
	if err != nil {
		return err
	}
	var wants []string
	wants, l.replied = values(append(l.replied, e.Text...))
	for _, want := range wants {
		if err := l.conn.SetDeadline(time.Now().Add(redistest.HangTimeout)); err != nil {
			return err
		}
		got, err := proto.Read(l.in)
		if err != nil {
			return fmt.Errorf("link %s: miniredis replied %q, Redis did not: %w", l.name, want, err)
		}
		command := "a message"
		if isPush([]byte(want)) {
			r.compared.messages++
		} else if r.compared.replies++; len(l.waiting) > 0 {
			command, l.waiting = l.waiting[0], l.waiting[1:]
		}
		if !same(command, want, got) {
			return fmt.Errorf("link %s: %s: miniredis replied %q, Redis %q",
				l.name, command, want, got)
		}
	}
	return nil
}

// same reports whether two replies to a command are equivalent. HELLO replies
// contain the server's version and the connection ID, and script errors end with
// a source location that asRedis7 does not know.
func same(command, want, got string) bool {
	switch {
	case command == "hello":
		return want[0] == got[0]
	case want[0] == '-':
		return sourceLocation.ReplaceAllString(want, "") == sourceLocation.ReplaceAllString(got, "")
	}
	return want == got
}

var sourceLocation = regexp.MustCompile(`[0-9a-f]+, on @user_script:\d+`)

// end closes a link, after checking that the server sent no reply missing from the
// recording. Once the server confirms the kill, it has dropped the link's subscriptions.
func (r *replay) end(name string) error {
	l := r.links[name]
	if l == nil {
		return nil // the link was never used
	}
	defer l.conn.Close()
	delete(r.links, name)
	if len(l.sent) == 0 {
		const mark = "the end"
		got, err := l.send("ECHO", mark)
		if err != nil {
			return err
		}
		if !strings.Contains(got, mark) {
			return fmt.Errorf("link %s: miniredis did not reply, Redis replied %q", name, got)
		}
	}
	if killed := r.server.Do("CLIENT", "KILL", "ID", l.id); killed != int64(1) {
		return fmt.Errorf("link %s: %v connections were killed, want 1", name, killed)
	}
	return nil
}

// values splits text into complete RESP values and an incomplete rest.
func values(text []byte) (all []string, rest []byte) {
	for len(text) > 0 {
		v, err := proto.Read(bufio.NewReader(bytes.NewReader(text)))
		if err != nil {
			return all, text
		}
		all, text = append(all, v), text[len(v):]
	}
	return all, nil
}
