package board

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// words returns every text of 1 to n bytes from alphabet.
func words(alphabet string, n int) (all []string) {
	if n == 0 {
		return nil
	}
	for _, start := range append(words(alphabet, n-1), "") {
		for i := range len(alphabet) {
			all = append(all, start+alphabet[i:i+1])
		}
	}
	return all
}

func TestMatchAgreesWithRedis(t *testing.T) {
	s := redistest.Start(t)
	keys := append(words(`abc*[]^-\`, 2), words("ab", 4)...)
	keys = append(keys, "lock:invoice:1", "lock:invoice:a/b\n", "ü", "\xff", "a\x00")
	for _, key := range keys {
		s.Do("SET", key, "")
	}
	keys = s.Keys()
	slices.Sort(keys)
	patterns := append(words(`ac*?[]^-\`, 4), "lock:invoice:*", "[a-c]", "[c-a]b", "[^a-b]",
		"[a-]b]", `[\]a]*`, `[\a-c]`, "*a*b*", "*ab*b", "[ü][ü]", "\xff", "a\x00")
	for _, pattern := range patterns {
		want, err := s.Admin.Keys(t.Context(), pattern).Result()
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(want)
		got := slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
			return !Match(pattern, key)
		})
		if !slices.Equal(got, want) {
			t.Fatalf("%q matches %q, and in Redis %q", pattern, got, want)
		}
	}
}

// A matcher that tries every length for every * would never finish.
func TestMatchWithManyStars(t *testing.T) {
	if Match(strings.Repeat("*a", 100)+"b", strings.Repeat("a", 1000)) {
		t.Error("a key without a b matches")
	}
}

// The pattern for fence keys also matches those of some other locks.
func TestBoardKeepsToItsPattern(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "{a}:x")
		hold(t, s, "{a}:x:warlock:foo")
		b := &Board{Client: s.Client(), Pattern: "*:x", Every: time.Second}
		if locks := b.Poll(t.Context()).Locks; len(locks) != 1 || locks[0].Key != "{a}:x" {
			t.Errorf("the locks are %+v", locks)
		}
	})
}
