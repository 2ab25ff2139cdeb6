package protocol_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// numericTime is prepended to a script. It makes TIME return numbers, not strings.
const numericTime = `
local server = redis
local redis = {pcall = server.pcall, call = function(command, ...)
  local reply = server.call(command, ...)
  if command == 'TIME' then
    return {tonumber(reply[1]), tonumber(reply[2])}
  end
  return reply
end}
`

// The scripts give the same replies and data whether TIME returns strings or numbers.
func TestTimeAsNumbers(t *testing.T) {
	t.Parallel()
	for _, micros := range redistest.SampleFirst[time.Duration](7, 0, 99_999, 100_000, 999_999) {
		t.Run(fmt.Sprint(int(micros)), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				text, numbers := newPlayer(t, s), newPlayer(t, redistest.StartInBubble(t))
				numbers.prelude = numericTime
				time.Sleep(time.Second + micros*time.Microsecond)
				numbers.do("try a:1")
				if got := numbers.s.Get(fence); got != fmt.Sprint(time.Now().UnixMicro()) {
					t.Fatalf("the token is %q at %v", got, time.Now())
				}
				for _, command := range timeCommands {
					got := slices.Concat(numbers.do(command), numbers.do("keys"))
					want := slices.Concat(text.do(command), text.do("keys"))
					if !slices.Equal(got, want) {
						t.Fatalf("%s\ngot:\n%swant:\n%s", command, indented(got), indented(want))
					}
				}
			})
		})
	}
}

// timeCommands covers every script that calls TIME.
var timeCommands = []string{
	"FLUSHALL",
	"try a:1 reserve=10", "acquire b:1", "blocks a:1", "inspect", "release a:1",
	"minhold b:1 for=1s", "FLUSHALL",
	"try a:1 read", "renew a:1 read token=1 ttl=2m", "renew a:1 read token=1 ttl=3m by=migrating",
	"FLUSHALL",
	"try a:1", "acquire b:1 permit=2", "release a:1", "renew b:1 permit=2 token=1", "FLUSHALL",
	"vote a:1 token=T", "vote b:1 token=T+1 round=1", "return-vote a:1 next=T+5",
}
