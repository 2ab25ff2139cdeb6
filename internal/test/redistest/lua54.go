package redistest

import (
	"bufio"
	"cmp"
	"context"
	_ "embed" // for lua54.lua
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
)

//go:embed testdata/lua54.lua
var lua54 string

// HasLua54 reports whether WARLOCK_LUA54 names an interpreter for [AsLua54].
func HasLua54() bool { return os.Getenv("WARLOCK_LUA54") != "" }

// AsLua54 runs the scripts of client in a Lua 5.4 process, as a model of Dragonfly. Their commands
// still go to the server, so a script is not atomic. client must use RESP2, and get no more hooks.
func AsLua54(client *redis.Client) {
	var sources sync.Map // by hash
	process := func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if !IsScript(cmd) {
			return next(ctx, cmd)
		}
		args := cmd.Args()
		if cmd.Name() == "eval" {
			sources.Store(redis.NewScript(args[1].(string)).Hash(), args[1])
		} else if source, ok := sources.Load(args[1]); ok {
			args[1] = source
		} else {
			cmd.SetErr(replyError("NOSCRIPT No matching script"))
			return cmd.Err()
		}
		reply := runLua(ctx, client, args[1:])
		cmd.(interface{ SetVal(any) }).SetVal(reply)
		err, _ := reply.(error)
		cmd.SetErr(err)
		return err
	}
	pipeline := func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
		if !IsScript(cmds[0]) { // the handshake
			return next(ctx, cmds)
		}
		var err error
		for _, cmd := range cmds {
			err = cmp.Or(err, process(ctx, cmd, client.Process))
		}
		return err
	}
	client.AddHook(Hook{Process: process, Pipeline: pipeline})
}

type replyError string

func (e replyError) Error() string { return string(e) }
func (replyError) RedisError()     {}

// runLua runs a script with the arguments of EVAL, and returns its reply, which may be an error.
// lua54.lua describes the conversation.
func runLua(ctx context.Context, client *redis.Client, args []any) any {
	lua := exec.Command(os.Getenv("WARLOCK_LUA54"), "-e", "\n"+lua54)
	lua.Stderr = os.Stderr
	in, _ := lua.StdinPipe()
	out, _ := lua.StdoutPipe()
	if err := lua.Start(); err != nil {
		return err
	}
	defer func() { _, _ = in.Close(), lua.Wait() }()
	for i, arg := range args {
		args[i] = fmt.Sprint(arg)
	}
	for r, message := bufio.NewReader(out), any(args); ; {
		_, _ = io.WriteString(in, luaValue(message)+"\n")
		if isLast := readLua(r); isLast != int64(0) {
			return readLua(r)
		}
		reply, err := client.Do(ctx, readLua(r).([]any)...).Result()
		message = reply
		if err != nil && !errors.Is(err, redis.Nil) {
			message = err
		}
	}
}

// luaValue returns the Lua expression for a reply.
func luaValue(reply any) string {
	var text strings.Builder
	switch reply := reply.(type) {
	case nil:
		return "false"
	case error:
		return "{err = " + luaValue(reply.Error()) + "}"
	case string:
		for _, b := range []byte(reply) {
			fmt.Fprintf(&text, `\%03d`, b)
		}
		return "'" + text.String() + "'"
	case []any:
		for _, element := range reply {
			text.WriteString(luaValue(element) + ",")
		}
		return "{" + text.String() + "}"
	}
	return fmt.Sprint(reply)
}

// readLua reads a value that the function write of lua54.lua has written.
func readLua(r *bufio.Reader) any {
	line, err := r.ReadString('\n')
	if err != nil {
		return err
	}
	kind, text, _ := strings.Cut(strings.TrimSpace(line), " ")
	n, _ := strconv.ParseInt(text, 10, 64)
	switch kind {
	case "integer":
		return n
	case "float":
		f, _ := strconv.ParseFloat(text, 64)
		return f
	case "string":
		bytes := make([]byte, n)
		_, _ = io.ReadFull(r, bytes)
		return string(bytes)
	case "error":
		return replyError(fmt.Sprint(readLua(r)))
	case "array":
		array := make([]any, n)
		for i := range array {
			array[i] = readLua(r)
		}
		return array
	}
	return nil
}
