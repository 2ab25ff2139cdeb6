package contract_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

func TestQuorumRejectsBadClientLists(t *testing.T) {
	one := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
	two := redis.NewClient(&redis.Options{Addr: "127.0.0.1:2"})
	three := redis.NewClient(&redis.Options{Addr: "127.0.0.1:3"})
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:4"}})
	for _, c := range []redis.UniversalClient{one, two, three, cluster} {
		defer c.Close()
	}
	for _, c := range []struct {
		clients []redis.UniversalClient
		opts    []warlock.Option
		text    string
	}{
		{nil, nil, "has 0 servers"},
		{[]redis.UniversalClient{one}, nil, "has 1 server: use"},
		{[]redis.UniversalClient{one, two}, nil, "an odd number"},
		{[]redis.UniversalClient{one, two, three, nil}, nil, "has 4 servers"},
		{[]redis.UniversalClient{one, two, nil}, nil, "client (number 3) that is nil"},
		{[]redis.UniversalClient{one, two, one}, nil, "the same client twice, as numbers 1 and 3"},
		{[]redis.UniversalClient{one, two, cluster}, nil, "a ClusterClient"},
		{[]redis.UniversalClient{one, two, wrap(one)}, nil,
			"the same client twice, as numbers 1 and 3"},
		{[]redis.UniversalClient{one, two, wrap(cluster)}, nil, "a ClusterClient"},
		{
			[]redis.UniversalClient{one, two, three},
			[]warlock.Option{warlock.WithReplicas(1)}, "WithReplicas",
		},
	} {
		t.Run(c.text, func(t *testing.T) {
			for _, construct := range []func(){
				func() { warlock.NewQuorumMutex(c.clients, "k", time.Second, c.opts...) },
				func() { warlock.NewQuorumKeyed(c.clients, "k:", time.Second, c.opts...) },
			} {
				message := fmt.Sprint(locktest.PanicText(construct))
				if !strings.Contains(message, c.text) || !strings.Contains(message, `"k`) {
					t.Errorf("unexpected panic message %q", message)
				}
			}
		})
	}
}
