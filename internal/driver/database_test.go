package driver_test

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

type noWatcher struct{}

func (noWatcher) Begin(context.Context) bool { return true }
func (noWatcher) End(driver.Result)          {}

// A script that writes gets the database argument, even if the first of its batch is read-only.
func TestWriterBehindAReaderGetsItsDatabase(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		d := driver.New(s.Client(func(o *redis.Options) { o.DB = 3 }), new(driver.Naming))
		results := d.Run(t.Context(), &driver.Trip{
			Server: d.ServerOf("k"), Pool: driver.PipelinePool, Watcher: noWatcher{},
			Scripts: []driver.Script{
				{Body: "return 1", BySource: true, ReadOnly: true},
				{Body: "return ARGV[1]", BySource: true, Keys: []any{"k"}},
			},
		})
		if r := results[1]; r.Reply != "3" {
			t.Errorf("the database is %q, %v; want 3", r.Reply, r.Err)
		}
	})
}
