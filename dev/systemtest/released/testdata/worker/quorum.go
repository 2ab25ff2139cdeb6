package main

import (
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

func init() {
	onQuorum = func(servers []redis.UniversalClient, ttl time.Duration) *warlock.Keyed {
		return warlock.NewQuorumKeyed(servers, "k:", ttl, warlock.QuorumPersistent())
	}
}
