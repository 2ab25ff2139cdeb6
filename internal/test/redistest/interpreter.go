package redistest

import (
	"bufio"
	"crypto/sha1"
	"encoding/hex"
	"iter"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/alicebob/miniredis/v2/server"

	"github.com/warlock-go/warlock/internal/bubble"
)

// A reusingRedis is a miniredis that keeps one Lua interpreter for each script.
//
// miniredis builds an interpreter for each call, which takes longer than our scripts do, and has
// no option to keep one. So the first EVALSHA of a script starts an EVAL that calls it in a loop.
// Between calls, that EVAL waits in nextCommand, without the server's mutex. Scripts cannot create
// globals, and ours change no library table, so no call sees the state of an earlier one.
type reusingRedis struct {
	*bubble.Redis
	server *server.Server

	// stateful is set once a connection has state that the loops lack, such as a transaction.
	// All later calls are left to miniredis.
	stateful atomic.Bool

	mu      sync.Mutex         // held during a call; guards the fields below
	scripts map[string]*script // by hash, even after SCRIPT FLUSH
	call    scriptCall         // the current one
}

// A script is a source, and the coroutine that runs its loop.
type script struct {
	source string
	resume func() (reply string, ok bool) // nil until the first EVALSHA
	yield  func(reply string) bool
	stop   func()
}

type scriptCall struct {
	script     *script
	keys, args []string
	null       string // in the caller's version of RESP
}

// nextCommand takes the encoded reply to the previous call, if any, and returns the next call.
const nextCommand = "REDISTEST.NEXT"

// A loop is a script's source between these two. The source keeps its line numbers.
const (
	loopHead = "local run = function() "
	loopTail = `
end
local function encode(value, null)
  local kind = type(value)
  if not value then
    return null
  elseif kind == 'string' then
    return '$' .. #value .. '\r\n' .. value .. '\r\n'
  elseif kind ~= 'table' then
    return string.format(':%d\r\n', value == true and 1 or value)
  elseif value.err or value.ok then
    return (value.err and '-' or '+') .. string.gsub(value.err or value.ok, '%s', ' ') .. '\r\n'
  end
  local count, text = 0, ''
  for i, element in ipairs(value) do
    count, text = i, text .. encode(element, null)
  end
  return '*' .. count .. '\r\n' .. text
end
local call = redis.call('` + nextCommand + `')
while call do
  KEYS, ARGV = call[1], call[2]
  call = redis.call('` + nextCommand + `', encode(run(), call[3]))
end`
)

func startReusing() *reusingRedis {
	r := &reusingRedis{Redis: bubble.Start(), scripts: make(map[string]*script)}
	r.server = r.Mini.Server()
	r.server.SetPreHook(r.hook)
	return r
}

// Close stops the server and the loops.
func (r *reusingRedis) Close() {
	r.Redis.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.scripts {
		if s.stop != nil {
			s.stop()
		}
	}
}

// hook sees each command before miniredis does, and reports whether it has replied.
func (r *reusingRedis) hook(c *server.Peer, name string, args ...string) bool {
	switch {
	case name == "MULTI" || name == "SELECT" && len(args) > 0 && args[0] != "0" && args[0] != "-1":
		r.stateful.Store(true)
	case name == "EVAL" && len(args) > 0 && !strings.HasSuffix(args[0], loopTail):
		r.remember(args[0])
	case name == "SCRIPT" && len(args) == 2 && strings.EqualFold(args[0], "LOAD"):
		r.remember(args[1])
	case name == "EVALSHA" && len(args) >= 2 && !r.stateful.Load():
		return r.evalSHA(c, args[0], args[1], args[2:])
	case name == nextCommand:
		r.nextLocked(c, args)
		return true
	}
	return false
}

func (r *reusingRedis) remember(source string) {
	sum := sha1.Sum([]byte(source))
	hash := hex.EncodeToString(sum[:])
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.scripts[hash] == nil {
		r.scripts[hash] = &script{source: source}
	}
}

// evalSHA runs one call. It returns false for an invalid one, which miniredis then rejects.
func (r *reusingRedis) evalSHA(c *server.Peer, hash, keyCount string, args []string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.scripts[hash]
	n, err := strconv.Atoi(keyCount)
	if err != nil || n < 0 || n > len(args) {
		return false
	}
	if s == nil || r.do("SCRIPT", "EXISTS", hash) != "*1\r\n:1\r\n" {
		return false
	}
	r.call = scriptCall{script: s, keys: args[:n], args: args[n:], null: "$-1\r\n"}
	if c.Resp3 {
		r.call.null = "_\r\n"
	}
	if s.resume == nil {
		s.resume, s.stop = iter.Pull(func(yield func(string) bool) {
			s.yield = yield
			for yield(r.do("EVAL", loopHead+s.source+loopTail, "0")) {
				// The script has raised an error, which ended the loop and was the call's reply.
			}
		})
	}
	reply, _ := s.resume() // only Close ends the coroutine
	c.WriteRaw(reply)
	return true
}

// nextLocked implements nextCommand. The goroutine that has resumed the loop holds r.mu.
func (r *reusingRedis) nextLocked(c *server.Peer, reply []string) {
	if len(reply) > 0 {
		r.Mini.Unlock()
		defer r.Mini.Lock()
		if !r.call.script.yield(reply[0]) {
			c.WriteNull()
			return
		}
	}
	c.WriteLen(3)
	c.WriteStrings(r.call.keys)
	c.WriteStrings(r.call.args)
	c.WriteBulk(r.call.null)
}

// do runs a command as a new client, and returns the encoded reply.
func (r *reusingRedis) do(command ...string) string {
	var reply strings.Builder
	c := server.NewPeer(bufio.NewWriterSize(&reply, 16))
	r.server.Dispatch(c, command)
	c.Flush()
	return reply.String()
}
