package redistest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// EVALSHA reuses an interpreter, and EVAL gets a new one from miniredis.
func TestReusedInterpreterRepliesLikeANewOne(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		for _, source := range []string{
			"-- no reply",
			"return 1, 2",
			"return {KEYS, ARGV, {}, true, false, -1.9, 2^53, nil, 'cut off'}",
			"ARGV[1] = ARGV[1] .. '!' return ARGV[1]",
			"return redis.call('SET', KEYS[1], ARGV[1])",
			"return {redis.pcall('HGET', KEYS[1], 'f'), redis.call('GET', 'missing')}",
			"return redis.call('HGET', KEYS[1], 'f')",
			`return {err = 'TWO\nlines'}`,
			"if ARGV[1] == '' then\nerror('empty') end return 1",
			"global = 1",
		} {
			for _, protocol := range []int{2, 3} {
				client := s.Client(func(o *redis.Options) { o.Protocol = protocol })
				hash := client.ScriptLoad(t.Context(), source).Val()
				for _, arg := range []string{"a", "", "\r\n\x00\xff"} {
					want := replyOf(client.Eval(t.Context(), source, []string{"key"}, arg))
					got := replyOf(client.EvalSha(t.Context(), hash, []string{"key"}, arg))
					if got != want {
						t.Errorf("%s, with %q: got %s, want %s", source, arg, got, want)
					}
				}
			}
		}
	})
}

func replyOf(cmd *redis.Cmd) string {
	text, _, _ := strings.Cut(fmt.Sprintf("%#v, %v", cmd.Val(), cmd.Err()), "stack traceback")
	return text
}

func TestInterpreterIsReusedOnlyForPlainCalls(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		const count = "math.calls = (math.calls or 0) + 1 return math.calls"
		hash := s.Do("SCRIPT", "LOAD", count).(string)
		s.Do("EVALSHA", hash, 0)
		if n := s.Do("EVALSHA", hash, 0); n != int64(2) {
			t.Errorf("the interpreter has run %v calls, want 2", n)
		}
		s.Do("SCRIPT", "FLUSH")
		if s.Admin.EvalSha(t.Context(), hash, nil).Err() == nil {
			t.Error("the script has survived SCRIPT FLUSH")
		}
		s.Do("SCRIPT", "LOAD", count)
		other := s.Client(func(o *redis.Options) { o.DB = 1 })
		if n, err := other.EvalSha(t.Context(), hash, nil).Int(); n != 1 {
			t.Errorf("in another database: %v, %v, want a new interpreter", n, err)
		}
	})
}
