package protocol_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A player runs transcript commands against a server in a synctest bubble.
type player struct {
	t        *testing.T
	s        *redistest.Server
	ctx      context.Context           // passed to calls
	locks    map[string]*protocol.Lock // keyed by the "by" option
	all      *redis.PubSub             // pattern subscription, which NUMSUB does not count
	channels *redis.PubSub             // used by the "subscribe" command
	called   bool                      // a script has run since the messages were read
	prelude  string                    // Lua code prepended to each script
	dialect  dialect
}

// A dialect is a model of another server, on which the scripts run.
type dialect int

const (
	native dialect = iota
	redis5
	lua54
)

func newPlayer(t *testing.T, s *redistest.Server) *player {
	p := &player{
		t: t, s: s, ctx: t.Context(), locks: make(map[string]*protocol.Lock),
		all:      s.Admin.PSubscribe(t.Context(), protocol.Channel("*")),
		channels: s.Admin.Subscribe(t.Context()),
	}
	t.Cleanup(func() { _, _ = p.all.Close(), p.channels.Close() })
	_, err := p.all.Receive(t.Context())
	p.check(err)
	return p
}

func (p *player) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

// do runs a command. It returns the reply, and a line for each message that was published.
func (p *player) do(command string) (lines []string) {
	reply := p.run(split(command))
	if p.called {
		reply, p.called = reply+"\n"+p.published(), false
	}
	for line := range strings.Lines(abbreviate(reply)) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

func (p *player) run(words []string) (reply string) {
	switch verb, args := words[0], words[1:]; verb {
	case strings.ToUpper(verb):
		return p.raw(words)
	case "keys":
		return p.dump(args)
	case "sleep":
		time.Sleep(p.duration(args[0]))
	case "clock":
		p.s.SetClock(p.duration(args[0]))
	case "subscribe", "unsubscribe":
		p.subscribe(verb, protocol.Channel(args[0]+uuidTail))
	case "repeat":
		for i := range p.number(args[0]) {
			command := strings.ReplaceAll(strings.Join(args[1:], " "), "$i", fmt.Sprint(i+1))
			reply = p.run(split(command))
		}
	default:
		p.called = true
		return p.call(verb, args)
	}
	return reply
}

func (p *player) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	p.check(err)
	return d
}

func (p *player) number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	p.check(err)
	return n
}

func (p *player) subscribe(verb, channel string) {
	change := p.channels.Subscribe
	if verb == "unsubscribe" {
		change = p.channels.Unsubscribe
	}
	p.check(change(p.t.Context(), channel))
	for acknowledged := false; !acknowledged; {
		m, err := p.channels.Receive(p.t.Context())
		p.check(err)
		_, acknowledged = m.(*redis.Subscription)
	}
}

// published returns the messages since the last call. Of those to one subscriber, it shows only the
// first few.
func (p *player) published() (lines string) {
	const maxShown = 4
	end := protocol.Channel("end")
	p.s.Do("PUBLISH", end, "")
	counts := make(map[string]int)
	for {
		m, err := p.all.ReceiveMessage(p.t.Context())
		p.check(err)
		if m.Channel == end {
			break
		}
		subscriber := strings.TrimPrefix(m.Channel, protocol.Channel(""))
		if counts[subscriber]++; counts[subscriber] <= maxShown {
			lines += fmt.Sprintf("publish to %s %q\n", subscriber, m.Payload)
		}
	}
	for _, subscriber := range slices.Sorted(maps.Keys(counts)) {
		if more := counts[subscriber] - maxShown; more > 0 {
			lines += fmt.Sprintf("publish to %s %d more\n", subscriber, more)
		}
	}
	return lines
}

// raw sends a Redis command. It only shows nil replies and those of a few reads.
func (p *player) raw(words []string) string {
	var args []any
	for _, word := range words {
		if i := slices.Index(keyNames, word); i >= 0 {
			word = keys[i]
		}
		args = append(args, expand(word))
	}
	reply := p.s.Do(args...)
	if reply == nil || slices.Contains([]string{"EXISTS", "TYPE", "ZCARD"}, words[0]) {
		return fmt.Sprint(reply)
	}
	return ""
}
