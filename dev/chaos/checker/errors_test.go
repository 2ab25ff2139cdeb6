package checker

import (
	"testing"
	"time"
)

// blames adds a call that is made at 100 ms, and returns ErrUnavailable at the end of its time.
func (b *builder) blames(patience int) *Op {
	o := &Op{
		ID: "0:0", Try: true, Called: at(100), Refused: at(100 + patience), GaveUp: true,
		Unavailable: true, Patience: time.Duration(patience) * time.Millisecond,
	}
	b.Ops = append(b.Ops, o)
	return o
}

func TestExemptionsForErrUnavailable(t *testing.T) {
	wrong := []string{"errors"}
	reset := func(sent int) func(*builder) {
		return func(h *builder) { h.request(h.blames(50), Acquire, sent, Unknown).Reset = true }
	}
	resetBut := func(change func(*Op, *Request)) func(*builder) {
		return func(h *builder) {
			o := h.blames(50)
			q := h.request(o, Acquire, 110, Unknown)
			q.Reset = true
			change(o, q)
		}
	}
	// A round trip takes 20 ms. So many servers have answered the process before.
	quorum := func(answered, patience int) func(*builder) {
		return func(h *builder) {
			h.Servers = 3
			h.LinkDelay = 10 * time.Millisecond
			o := h.blames(patience)
			for server := range answered {
				h.onServer(server, o, Acquire, 0, No)
			}
		}
	}
	runCases(t, map[string]testCase{
		"a reset during the call":    {reset(110), nil},
		"a reset before it":          {reset(90), wrong},
		"a reset after it":           {reset(160), wrong},
		"a reset of a waiter":        {resetBut(func(o *Op, _ *Request) { o.Try = false }), wrong},
		"a reset of another key":     {resetBut(func(_ *Op, q *Request) { q.Key++ }), wrong},
		"a reset of another process": {resetBut(func(_ *Op, q *Request) { q.Process++ }), wrong},
		"a reset of a majority": {func(h *builder) {
			h.Servers = 3
			o := h.blames(50)
			for server := range 2 {
				q := h.request(o, Acquire, 110, Unknown)
				q.Server = server
				q.Reset = true
			}
		}, nil},
		"a reset of a minority": {func(h *builder) {
			h.Servers = 3
			reset(110)(h)
		}, wrong},
		"a cold quorum, in a hurry":        {quorum(1, 149), nil},
		"a cold quorum, seven round trips": {quorum(1, 150), wrong},
		"a warm quorum, in a hurry":        {quorum(2, 89), nil},
		"a warm quorum, four round trips":  {quorum(2, 90), wrong},
	})
}
