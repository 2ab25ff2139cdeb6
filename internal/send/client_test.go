package send_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests pin undocumented go-redis behavior that this package relies on.

type (
	byInterface struct{ redis.UniversalClient }
	byPointer   struct{ *redis.Client }
	unexported  interface{ redis.UniversalClient }
	hidden      struct{ unexported }
	nested      struct{ byInterface }
	withReplica struct {
		replica *redis.Client
		*byPointer
	}
)

func TestUnderlying(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
	cluster := redis.NewClusterClient(&redis.ClusterOptions{})
	defer client.Close()
	defer cluster.Close()
	auto := func(c redis.UniversalClient) redis.UniversalClient {
		auto, err := c.AutoPipeline()
		if err != nil {
			t.Fatal(err)
		}
		return auto
	}
	empty, cyclic := new(byInterface), new(byInterface)
	cyclic.UniversalClient = cyclic
	for name, c := range map[string]struct{ outer, want redis.UniversalClient }{
		"plain":                   {client, client},
		"embedded interface":      {byInterface{cluster}, cluster},
		"embedded pointer":        {&byPointer{client}, client},
		"unexported field":        {hidden{client}, client},
		"nested":                  {&nested{byInterface{hidden{cluster}}}, cluster},
		"beside a named field":    {withReplica{new(redis.Client), &byPointer{client}}, client},
		"AutoPipeliner":           {auto(client), client},
		"wrapped AutoPipeliner":   {byInterface{auto(cluster)}, cluster},
		"nothing embedded":        {empty, empty},
		"a type embedding itself": {cyclic, cyclic},
	} {
		if got := send.Underlying(c.outer); got != c.want {
			t.Errorf("%s: got a %T, want the %T", name, got, c.want)
		}
	}
}

// Changing a clone's options takes effect and does not affect the user's
// client. The clone shares the user's hooks and connections.
func TestClone(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*redis.Options)
		want   time.Duration
	}{
		"none":     {func(*redis.Options) {}, 3 * time.Second},
		"deadline": {func(o *redis.Options) { o.ContextTimeoutEnabled = true }, time.Second},
		"timeout":  {func(o *redis.Options) { o.ReadTimeout = 4 * time.Second }, 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(func(o *redis.Options) {
					o.ReadTimeout, o.WriteTimeout, o.MaxRetries = 3*time.Second, time.Minute, -1
				})
				redistest.Prefixed(client, "app:")
				clone := send.Clone(client, c.change)
				got := clone.Eval(t.Context(), "return KEYS[1]", []string{"key"}).Val()
				if got != "app:key" || client.PoolStats().IdleConns != 1 {
					t.Errorf("the clone sends %q, and the client has %+v", got, client.PoolStats())
				}
				if got := clone.Options().WriteTimeout; got != time.Minute {
					t.Errorf("the clone's WriteTimeout is %v", got)
				}
				if took := timeToFail(t, s, clone); took != c.want {
					t.Errorf("the clone gives up after %v, want %v", took, c.want)
				}
				if took := timeToFail(t, s, client); took != 3*time.Second {
					t.Errorf("the client gives up after %v, want its ReadTimeout", took)
				}
			})
		})
	}
}

// timeToFail returns how long client waits for a paused server, with a 1s context.
func timeToFail(t *testing.T, s *redistest.Server, client *redis.Client) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	client.Ping(ctx) // connects
	s.Pause()
	defer s.Resume()
	began := time.Now()
	if err := client.Ping(ctx).Err(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("PING: %v", err)
	}
	return time.Since(began)
}

// If a client's first command is pipelined, the package first passes a command
// with a canceled context through the hooks. go-redis must not send it.
func TestDryRunIsNotSent(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.Ping(t.Context()) // give both pools a connection
		_, _ = client.Pipelined(t.Context(), ping)
		shown, before := redistest.CountScripts(client), s.Mini.CommandCount()
		r := send.Batch(t.Context(), client, []send.Command{send.Echo("key")})
		if r[0].Reply != "key" {
			t.Errorf("the result is %+v", r[0])
		}
		if sent := s.Mini.CommandCount() - before; sent != 1 || shown.Load() != 1 {
			t.Errorf("server got %d commands, hook saw %d; want 1 and 1", sent, shown.Load())
		}
	})
}

func ping(pipe redis.Pipeliner) error { return pipe.Ping(context.Background()).Err() }
