package main

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestTopJSON(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "top invoice:* --json --every 2s")
		hold(t, s, "invoice:<42>", "web")
		hold(t, s, "other", "web")
		time.Sleep(3 * time.Second)
		s.Kill()
		time.Sleep(2 * time.Second)
		c.cancel()
		const locks = `"locks":[{"key":"invoice:<42>","mode":"write","holders":[{"id":"…",` +
			`"owner":"web","remaining":598}],"moreholders":0,"waiting":[],"morewaiting":0,"fence":…}]`
		<-c.done
		if c.status == 0 {
			t.Error("cancellation exits with status 0")
		}
		c.wrote(`{"at":"2000-01-01T00:00:00Z","locks":[],"more":0}
{"at":"2000-01-01T00:00:02Z",`+locks+`,"more":0}
{"at":"2000-01-01T00:00:04…",`+locks+`,"more":0,"error":"…connection refused…"}
`, "warlock: context canceled…\n")
	})
}

func TestStatusJSON(t *testing.T) {
	none, err := json.Marshal(statusJSON(warlock.Status{Key: "k"}))
	const want = `{"key":"k","mode":"free","holders":[],"moreholders":0,` +
		`"waiting":[],"morewaiting":0,"fence":0}`
	if err != nil || string(none) != want {
		t.Errorf("%s, %v; want %s", none, err, want)
	}
	got := statusJSON(warlock.Status{
		Mode: warlock.ModeRead, MoreHolders: 1, MoreWaiting: 2, Fence: 3,
		Holders: []warlock.Holder{{ID: "a", Owner: "b", Remaining: 1500 * time.Millisecond}},
		Waiting: []warlock.Waiter{{ID: "c", Owner: "d", Mode: warlock.ModeWrite, For: time.Minute}},
	})
	full := lockJSON{
		Mode: "read", MoreHolders: 1, MoreWaiting: 2, Fence: 3,
		Holders: []holderJSON{{ID: "a", Owner: "b", Remaining: 1.5}},
		Waiting: []waiterJSON{{"c", "d", "write", 60}},
	}
	if !reflect.DeepEqual(got, full) {
		t.Errorf("%+v, want %+v", got, full)
	}
}
