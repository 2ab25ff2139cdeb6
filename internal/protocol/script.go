package protocol

import (
	"context"
	"embed"
	"reflect"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// files has the scripts and their parts. A line "--include name" stands for the
// file of that name. A part has a line "Uses:", with what it takes from other files.
//
// The server sets each function of a script up anew for each call. So a script
// serves its usual case first, and includes the parts for other cases after that.
//
//go:embed lua
var files embed.FS

var (
	acquireScript = newScript("server/acquire.lua")
	releaseScript = newScript("server/release.lua")
	jointScript   = newScript("server/joint.lua")
	ballotScript  = newScript("voter/acquire.lua")
	concedeScript = newScript("voter/release.lua")
	memoryScript  = newScript("voter/memory.lua")
	renewScript   = newScript("renew.lua")
	aloneScript   = newScript("alone.lua")
	lingerScript  = newScript("linger.lua")
	busyScript    = newScript("busy.lua")
	blocksScript  = newScript("blocks.lua")
	probeScript   = newScript("probe.lua")
	inspectScript = newScript("inspect.lua")

	joint = &send.MultiKey{
		Hash: jointScript.hash, Source: jointScript.source, Keys: 3, Args: 5, Tag: tagOf,
	}

	acquirePart = &send.MultiKeyOp{Script: joint, Name: "acquire"}
	renewPart   = &send.MultiKeyOp{Script: joint, Name: "renew"}
	releasePart = &send.MultiKeyOp{Script: joint, Name: "release"}
)

// A script is known to a server by its hash, once it has run there. Hash,
// source and keys are of type any, as commands take them: to convert them for
// each command took 15 of 47 allocations of an uncontended Lock and Unlock.
type script struct{ hash, source any }

// box fills words with the elements of an array or the fields of a struct. They all point
// into values, so it costs one allocation where a conversion of each would cost one each.
func box(words []any, values any) {
	v := reflect.ValueOf(values)
	for i := range words {
		if v.Kind() == reflect.Array {
			words[i] = v.Index(i).Interface()
		} else {
			words[i] = v.Field(i).Interface()
		}
	}
}

func newScript(name string) script {
	source := sourceOf(name)
	return script{redis.NewScript(source).Hash(), source}
}

// sourceOf returns a file with all that it includes, and without its lines of comment.
func sourceOf(name string) string {
	text, err := files.ReadFile("lua/" + name)
	if err != nil {
		panic(err)
	}
	var source strings.Builder
	for line := range strings.Lines(string(text)) {
		if part, ok := strings.CutPrefix(line, "--include "); ok {
			source.WriteString(sourceOf(strings.TrimSpace(part)))
		} else if !strings.HasPrefix(line, "--") {
			source.WriteString(line)
		}
	}
	return source.String()
}

// run runs a script by its hash, or by its source where the server does not
// know it, and returns the reply.
func (l *Lock) run(
	ctx context.Context, retry send.Retry, s script, way send.Options, args ...any,
) (reply any, err error) {
	return l.runKeys(ctx, retry, s, way, l.keys[:], args)
}

// runKeys is run with other keys than those of the lock.
func (l *Lock) runKeys(
	ctx context.Context, retry send.Retry, s script, way send.Options, keys, args []any,
) (reply any, err error) {
	c := send.Command{Script: s.hash, Keys: keys, Args: args, Retry: retry, Options: way}
	r := l.sender.Send(ctx, c)
	if isUnknown(r.Err) {
		c.Script, c.BySource, c.MultiKeyOp = s.source, true, nil
		if r = l.sender.Send(ctx, c); r.Err == nil {
			l.rights.note(evaluates)
		}
	}
	if r.Err != nil {
		return nil, l.judged(l.atSentinel(ctx, l.withoutTLS(s.named(r.Err))))
	}
	return l.rights.notePath(s, r.Reply), nil
}

// runLater is run for a caller that does not wait: it calls done with the
// reply.
func (l *Lock) runLater(
	ctx context.Context, s script, way send.Options, patience time.Duration,
	done func(any, error), args ...any,
) {
	c := send.Command{Script: s.hash, Keys: l.keys[:], Args: args, Retry: repeatable, Options: way}
	if send.FirstRun(l.sender.Client(), s.hash) {
		c.Script, c.BySource = s.source, true
	}
	finish := func(r send.Result) {
		done(l.rights.notePath(s, r.Reply), l.judged(s.named(r.Err)))
	}
	l.sender.SendAsync(ctx, c, patience, func(r send.Result) {
		if !isUnknown(r.Err) {
			finish(r)
			return
		}
		c := c
		c.Script, c.BySource, c.MultiKeyOp = s.source, true, nil
		l.sender.SendAsync(ctx, c, 0, finish)
	})
}

// isUnknown reports whether err says that the server does not know a script.
func isUnknown(err error) bool { return err != nil && redis.HasErrorPrefix(err, "NOSCRIPT") }

// judged returns err, the error of a request, marked if the text does not say all: that a
// client of one server cannot follow a MOVED, and that the server has served before what it
// refuses.
func (l *Lock) judged(err error) error {
	if err == nil {
		return nil
	}
	_, moved := redis.IsMovedError(err)
	if _, single := send.Underlying(l.sender.Client()).(*redis.Client); moved && single {
		return misdirected{err}
	}
	if l.allowedBefore(err) {
		return barred{err, l.named(advice(err))}
	}
	return err
}

const repeatable = send.Repeatable
