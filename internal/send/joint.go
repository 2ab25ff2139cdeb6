package send

import "github.com/redis/go-redis/v9"

// A MultiKey is a script that serves several commands at once, each of which would
// run a script of its own. For each command it takes the first Keys of the
// command's keys. It takes Args arguments: the name of the command's Part, and
// the first arguments of the command, with empty ones behind them if there are
// too few.
//
// The reply is a number for each command: 0 if the script has not served the
// command, and else the reply to the command. It serves a command as if that
// had gone by itself, or not at all.
//
// That saves the server a third of its time, and makes 256 busy keys 30 to 40 % faster.
type MultiKey struct {
	Hash, Source any
	Keys, Args   int

	// Tag returns the part of a key by which a cluster chooses the key's slot.
	Tag func(key string) string
}

// A MultiKeyOp says how a Joint may serve a command.
type MultiKeyOp struct {
	Script *MultiKey
	Name   any
}

// A parcel is a command as it goes to the server: that of one request, or the
// script that serves several.
type parcel struct {
	requests []*request
	joint    *MultiKey // nil: the command is the request's own
	loads    bool      // the command brings the source of the joint
}

// parcels returns the parcels by which requests go to the server of l. Requests
// with parts go together where they can.
func (l *lane) parcels(requests []*request) (all []*parcel) {
	groups := make(map[group]*parcel)
	for _, r := range requests {
		g := l.groupOf(r)
		p := groups[g]
		if g == (group{}) || p == nil || len(p.requests) == maxJoint {
			p = &parcel{joint: g.joint}
			groups[g] = p
			all = append(all, p)
		}
		p.requests = append(p.requests, r)
	}
	for _, p := range all {
		if len(p.requests) == 1 {
			p.joint = nil
		} else {
			p.loads = l.direct.firstRun(p.joint.Hash)
		}
	}
	return all
}

// A group is what requests have in common that go by one parcel. The zero group
// has nothing in common.
type group struct {
	joint *MultiKey
	tag   string
}

func (l *lane) groupOf(r *request) group {
	if r.MultiKeyOp == nil || l.apart.Load() {
		return group{}
	}
	if l.direct.cluster != nil {
		return group{r.MultiKeyOp.Script, r.MultiKeyOp.Script.Tag(l.direct.asSent(r.key()))}
	}
	return group{joint: r.MultiKeyOp.Script}
}

// command returns the command of the joint, or of the one request. go-redis does not
// retry it: that is left to the callers.
func (p *parcel) command() Command {
	if p.joint == nil {
		c := p.requests[0].Command
		c.Retry = Once
		return c
	}
	j, n := p.joint, len(p.requests)
	c := Command{
		Script: j.Hash, Retry: Once,
		Keys: make([]any, 0, n*j.Keys), Args: make([]any, 0, n*j.Args),
	}
	if p.loads {
		c.Script, c.BySource = j.Source, true
	}
	for i, r := range p.requests {
		c.Keys = append(c.Keys, r.Keys[:j.Keys]...)
		c.Args = append(append(c.Args, r.MultiKeyOp.Name), r.Args[:min(len(r.Args), j.Args-1)]...)
		for len(c.Args) < (i+1)*j.Args {
			c.Args = append(c.Args, "")
		}
	}
	return c
}

// deal gives the requests their share of the parcel's result. It returns the
// parcels that must be sent for requests which the joint has not served.
func (p *parcel) deal(l *lane, result Result) (more []*parcel) {
	switch err := result.Err; {
	case p.joint == nil || IsUnanswered(err):
		for _, r := range p.requests {
			r.result = result
		}
		return nil
	case err != nil && redis.HasErrorPrefix(err, "NOSCRIPT") && !p.loads:
		return []*parcel{{joint: p.joint, requests: p.requests, loads: true}}
	case refusesKeys(err):
		l.apart.Store(true)
	}
	replies, _ := result.Reply.([]any)
	for i, r := range p.requests {
		if len(replies) == len(p.requests) {
			if reply, _ := replies[i].(int64); reply != 0 {
				r.result = Result{Reply: replies[i]}
				continue
			}
		}
		more = append(more, &parcel{requests: []*request{r}})
	}
	return more
}

// refusesKeys reports whether a server, or a proxy before it, takes no script
// with the keys of several locks.
func refusesKeys(err error) bool {
	return err != nil &&
		(redis.HasErrorPrefix(err, "CROSSSLOT") || redis.HasErrorPrefix(err, "bad lua script"))
}
