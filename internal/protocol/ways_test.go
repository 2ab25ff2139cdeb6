package protocol_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// shortWays has the conditions under which acquire.lua and release.lua end early, each with a
// replacement that disables it.
var shortWays = map[string]string{
	"if free and not SHARE then":             "if false then",
	"if waits then":                          "if false then",
	"if holder == ID and not LAST_USED and ": "if false and ",
	"if holder == ID and not LAST_USED then": "if false then",
}

// The fast paths of the scripts give the same replies, data and messages as the general ones.
func TestShortWaysAreAsLongWays(t *testing.T) {
	redistest.SkipIfShort(t)
	t.Parallel()
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		fast, general := newPlayer(t, s), newPlayer(t, redistest.StartInBubble(t))
		client, disabled := general.s.Client(), make(map[string]bool)
		changeScripts(client, func(source string) string {
			for way, never := range shortWays {
				disabled[way] = disabled[way] || strings.Contains(source, way)
				source = strings.ReplaceAll(source, way, never)
			}
			return source
		})
		general.locks[""] = newLock(t, client)
		for seed := range uint64(20) {
			compareWays(t, rand.New(rand.NewPCG(seed, 0)), fast, general)
		}
		for way := range shortWays {
			if !disabled[way] {
				t.Errorf("no script has %q", way)
			}
		}
	})
}

func compareWays(t *testing.T, r *rand.Rand, fast, general *player) {
	var story []string
	both := func(command string) {
		story = append(story, command)
		got, want := fast.do(command), general.do(command)
		if !slices.Equal(got, want) {
			t.Fatalf("%s\nfast:\n%sgeneral:\n%s", strings.Join(story, "\n"), indented(got), indented(want))
		}
	}
	for _, command := range []string{"FLUSHALL", "subscribe a", "subscribe b"} {
		both(command)
	}
	for range 40 {
		if r.IntN(15) == 0 {
			d := time.Duration(r.IntN(3000)) * time.Millisecond
			time.Sleep(d)
			story = append(story, fmt.Sprint("sleep ", d))
		}
		both(randomCommand(r, fast.s.Get(key)))
		both("keys")
	}
}

func randomCommand(r *rand.Rand, holder string) string {
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	id := pick("a:", "b:", "c:") + pick("1", "2", "3") + pick("", "", "", "m", "r")
	switch n := r.IntN(19); {
	case n < 10:
		return strings.Join([]string{
			"acquire", id, pick("ttl=1s", "ttl=2s", "ttl=3s"), fmt.Sprint("round=", r.IntN(4)),
			pick("", "", "reserve=4096"), pick("", "listening"),
			pick("", "", "", "", "read", fmt.Sprint("permit=", 1+r.IntN(3))),
		}, " ")
	case n < 15:
		return fmt.Sprintf("release %q", holder)
	case n < 17:
		return "release " + id
	case n == 17:
		return "SET lock plain PX 500"
	}
	ahead := fmt.Sprint(time.Now().Add(time.Minute).UnixMicro())
	behind := fmt.Sprint(time.Now().Add(-time.Minute).UnixMicro())
	return "SET fence " + pick(ahead, behind, "0x7ffffffffffff", "9e9999999999999", `""`)
}
