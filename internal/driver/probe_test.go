package driver_test

import (
	"net"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each version of Redis reports a script's errors differently.
func TestProbeTellsAReplicaFromAMaster(t *testing.T) {
	other, s := redistest.StartIfConfigured(t), redistest.Start(t)
	other.Do("CONFIG", "SET", "requirepass", "secret") // so that its replica keeps its data
	s.Do("SET", "lock", "holder", "PX", time.Hour.Milliseconds())
	client := s.Client()
	d := driver.New(client, new(driver.Naming))
	probe := driver.Probe{Server: d.ServerOf("lock"), Symptom: driver.ReadOnly, Key: "lock"}
	sweep := func() (closed uint32) {
		mustSucceed(t, client.Ping(t.Context()).Err())
		hits := client.PoolStats().Hits
		d.Sweep(probe, time.Minute, func(int) {})
		redistest.Eventually(t, func() bool {
			stats := client.PoolStats()
			return stats.Hits > hits && stats.IdleConns == stats.TotalConns
		}, "the probe ends")
		return client.PoolStats().StaleConns
	}

	if sweep() != 0 {
		t.Error("a master fails the probe")
	}
	if ttl := client.PTTL(t.Context(), "lock").Val(); ttl < time.Hour/2 {
		t.Errorf("the probe has changed the key's TTL to %v", ttl)
	}

	host, port, err := net.SplitHostPort(other.Addr)
	mustSucceed(t, err)
	s.Do("REPLICAOF", host, port)
	if sweep() != 1 {
		t.Error("a replica passes the probe")
	}
}
