package protocol_test

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// releasedParts lists the files that make up the scripts of released commits.
var releasedParts = map[string]string{
	"0ff5970 acquire": "lock acquire share queue contend",
	"0ff5970 release": "lock release share queue handon",
	"2f313a0 acquire": "lock acquire share waiters queue enqueue refuse contend",
	"2f313a0 release": "lock release share waiters queue leave handoff",
	"2f313a0 renew":   "lock share renew",
}

var releasedSources sync.Map

// releasedScript reads a script from git, and skips the test if the commit is missing.
func releasedScript(t *testing.T, commit, name string) string {
	t.Helper()
	script := commit + " " + name
	if source, ok := releasedSources.Load(script); ok {
		return source.(string)
	}
	if err := exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run(); err != nil {
		t.Skipf("commit %s is not in this checkout (%v): fetch the full history", commit, err)
	}
	args := []string{"show"}
	for part := range strings.FieldsSeq(releasedParts[script]) {
		args = append(args, commit+":internal/protocol/"+part+".lua")
	}
	source, err := exec.Command("git", args...).Output()
	if err != nil {
		t.Fatalf("git %s: %v", args, err)
	}
	releasedSources.Store(script, string(source))
	return string(source)
}

// old runs a script of a released commit, as a writer with an active subscriber.
func (c *call) old() string {
	floor, lease := protocol.FenceLifetime.Milliseconds(), c.ttl().Milliseconds()
	name, args := "acquire",
		[]any{c.id, lease, lease + floor, 0, c.option("round", "1"), 0, 1, "w", ""}
	c.flag("acquire")
	if c.flag("release") {
		name, args = "release", []any{c.id, floor, 0}
	} else if c.flag("renew") {
		name, args = "renew", []any{c.id, lease, floor, c.int("token")}
	}
	source := releasedScript(c.t, c.option("commit", ""), name)
	lockKeys := []string{key, fence, queue, waiters, readers, deadlines}
	reply, err := c.s.Admin.Eval(c.t.Context(), source, lockKeys, args...).Result()
	c.check(err)
	if parts, refused := reply.([]any); refused {
		return fmt.Sprintf("refused holder=%v remaining=%vms", parts[len(parts)-1], parts[0])
	}
	return fmt.Sprint(reply)
}

// Released and current versions hand the lock off to each other and notify each
// other, whatever characters the owner contains.
func TestOwnersWithReleasedScripts(t *testing.T) {
	owners := []string{strings.Repeat(":", protocol.MaxOwner), "José", "\x00\n\xff"}
	var chars []rune
	for c := ' '; c <= '~'; c++ {
		chars = append(chars, c)
	}
	for _, c := range chars {
		if c < '0' || c > '9' && c < 'A' || c > 'Z' && c < 'a' || c > 'z' || c == 'm' || c == 'r' {
			owners = append(owners, string([]rune{c, 'a', c, c, '1', c}))
		}
	}
	for chunk := range slices.Chunk(chars, 64) {
		owners = append(owners, string(chunk))
	}
	escape := strings.NewReplacer("%", "%25", " ", "%20")
	for commit, label := range map[string]func(owner string) string{
		"0ff5970": func(string) string { return "" },
		"2f313a0": func(owner string) string { return "/" + escape.Replace(owner) },
	} {
		t.Run(commit, func(t *testing.T) {
			t.Parallel()
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				p := newPlayer(t, s)
				p.do("subscribe a")
				p.do("subscribe b")
				for _, owner := range owners {
					old := owner[:min(len(owner), 64)] // as far as it was valid there
					if strings.ContainsFunc(old, func(r rune) bool { return r < ' ' || r > '~' }) {
						old = "web-3"
					}
					takeTurns(p, commit, "a:1"+protocol.Label(owner), label(old))
				}
			})
		})
	}
}

// takeTurns passes the lock between a current ID and released IDs that end in label.
func takeTurns(p *player, commit, current, label string) {
	first, second, at := "b:1"+label, "b:2"+label, " commit="+commit
	message := func(id, rest string) string { return fmt.Sprintf("%s %q", id[:1], id+rest+" "+key) }
	p.do("FLUSHALL")
	for _, step := range [][2]string{ // a command, and the end of its reply
		{"old " + first + " acquire" + at, "T"},
		{"acquire " + current + " subscribed", "position=T hands-off"},
		{"old " + second + " acquire" + at, "remaining=60000ms"},
		{"old " + first + " release" + at, message(current, " 1 T+1")},
		{"release " + current, message(second, " 1 T+2")},
		{"old " + second + " release" + at, "1"},
		{"try " + current + " read", "granted T+3"},
		{"old " + second + " acquire" + at, message(current, " 0 0")},
		{"release " + current, message(second, " 1 T+4")},
		{"old " + second + " release" + at, "1"},
	} {
		if got := strings.Join(p.do(step[0]), "\n"); !strings.HasSuffix(got, step[1]) {
			p.t.Fatalf("%s\ngot %s\nwant it to end with %s", step[0], got, step[1])
		}
	}
}
