package main

import (
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// voters are the independent servers of a quorum.
type voters []voter

type voter struct {
	*redistest.Server
	ready time.Time // when it first answered
}

// startVoters starts so many servers.
func startVoters(tb redistest.TB, n int) (v voters) {
	for range n {
		v = append(v, voter{redistest.Start(tb), time.Now()})
	}
	return v
}

// addrs returns the addresses of the servers.
func (v voters) addrs() (addrs []string) {
	for _, s := range v {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// A server that has just started does not vote until the ttl is over. Redis tells
// its age in whole seconds, so warlock may wait up to voteGrace longer.
const voteGrace = 2 * time.Second

// await waits until all servers vote in the quorums of warlock.
func (v voters) await(ttl time.Duration) {
	for _, s := range v {
		<-time.After(time.Until(s.ready.Add(ttl + voteGrace)))
	}
}

// memory is the key in which a server notes since when it has forgotten no lock.
// A server without it does not vote until the ttl is over.
const memory = "warlock:quorum:memory"

// tidy removes all keys except the memory of each server.
func (v voters) tidy() {
	for _, s := range v {
		for _, key := range s.Keys() {
			if key != memory {
				s.Do("DEL", key)
			}
		}
	}
}

// thawGrace is longer than the pauses after which warlock pays a server what it
// owes it.
const thawGrace = time.Second

// thaw lets a stopped server go on. It returns when the server has caught up.
func (s voter) thaw() {
	s.Resume()
	s.Do("PING")
	<-time.After(thawGrace)
}
