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

// fastPaths maps each fast-path condition in acquire.lua and release.lua to a
// replacement that disables it.
var fastPaths = map[string]string{
	"local granted = free":                   "local granted = false",
	"local holder = ROUND == '0' and ":       "local holder = false and ",
	"if behind_writer then":                  "if false then",
	"if (holder == ID or marked) and ":       "if false and ",
	"if holder == ID and not LAST_USED then": "if false then",
}

// The fast paths of the scripts give the same replies, data and messages as the general ones.
func TestFastPathsMatchGeneralPaths(t *testing.T) {
	redistest.SkipUnlessLong(t)
	t.Parallel()
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		fast, general := newPlayer(t, s), newPlayer(t, redistest.StartInBubble(t))
		client, disabled := general.s.Client(), make(map[string]bool)
		redistest.ChangeScripts(client, func(source string) string {
			for condition, never := range fastPaths {
				disabled[condition] = disabled[condition] || strings.Contains(source, condition)
				source = strings.ReplaceAll(source, condition, never)
			}
			return source
		})
		general.locks[""] = newLock(t, client)
		for seed := range uint64(20) {
			comparePaths(t, rand.New(rand.NewPCG(seed, 0)), fast, general)
		}
		for condition := range fastPaths {
			if !disabled[condition] {
				t.Errorf("no script contains %q", condition)
			}
		}
	})
}

func comparePaths(t *testing.T, r *rand.Rand, fast, general *player) {
	var history []string
	both := func(command string) {
		history = append(history, command)
		got, want := fast.do(command), general.do(command)
		if !slices.Equal(got, want) {
			t.Fatalf("%s\nfast:\n%sgeneral:\n%s",
				strings.Join(history, "\n"), indented(got), indented(want))
		}
	}
	for _, command := range []string{"FLUSHALL", "subscribe a", "subscribe b"} {
		both(command)
	}
	for range 40 {
		if r.IntN(15) == 0 {
			d := time.Duration(r.IntN(3000)) * time.Millisecond
			time.Sleep(d)
			history = append(history, fmt.Sprint("sleep ", d))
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
			pick("", "", "reserve=4096"), pick("", "subscribed"),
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
