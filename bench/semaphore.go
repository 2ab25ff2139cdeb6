package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// This file measures semaphores: 8 clients want one of 5 permits, and work for a moment with it.
// No other library here has a semaphore. So redislock locks one of 5 keys, and raw is a script on
// a sorted set. Both try again after a pause.

const (
	permits       = 5
	permitWork    = time.Millisecond // on average a little more, as timers go
	permitClients = 8
)

const ofPermits = "5 permits for 8 clients"

var semaphore = system{
	name: "warlock, Semaphore", connect: connectSemaphore, endless: true, permits: permits,
}

var semaphores = []system{
	semaphore,
	{name: rawName, connect: connectSortedSet, permits: permits},
	{name: redislock1, connect: connectSlots(time.Millisecond), permits: permits},
	{name: "redislock, 100 ms", connect: connectSlots(100 * time.Millisecond), permits: permits},
}

type semaphoreClient struct {
	*warlockClient
	sem *warlock.Semaphore
}

func connectSemaphore(s setup) (client, error) {
	c := newWarlock(s, nil)
	return &semaphoreClient{c, warlock.NewSemaphore(c.Client, "permits", permits, s.ttl)}, nil
}

func (c *semaphoreClient) locker(string) locker { return permit{c.sem} }

type permit struct{ sem *warlock.Semaphore }

func (p permit) lock(ctx context.Context) error { return p.sem.Acquire(ctx) }
func (p permit) unlock() error                  { return p.sem.ReleaseContext(context.Background()) }
func (p permit) renew(context.Context) error    { return nil }

// takeMember drops the members of a sorted set whose time is over, and adds one if there is room.
var takeMember = redis.NewScript(`
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then
  return 0
end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[3])`)

type sortedSetClient struct {
	*redis.Client
	ttl time.Duration
}

func connectSortedSet(s setup) (client, error) { return sortedSetClient{newRedis(s), s.ttl}, nil }

func (c sortedSetClient) locker(string) locker {
	return &member{client: c, id: strconv.FormatInt(time.Now().UnixNano(), 36)}
}
func (c sortedSetClient) close() error { return c.Close() }

type member struct {
	client sortedSetClient
	id     string
}

func (m *member) lock(ctx context.Context) error {
	for {
		ttl := m.client.ttl.Milliseconds()
		added, err := takeMember.Run(ctx, m.client, []string{"set"}, permits, ttl, m.id).Int()
		if err != nil || added == 1 {
			return err
		}
		if err := pauseFor(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

func (m *member) unlock() error { return m.client.ZRem(context.Background(), "set", m.id).Err() }

func (m *member) renew(context.Context) error { return nil }

// connectSlots connects lockers that try one key after another, and wait for d after the last.
func connectSlots(d time.Duration) func(setup) (client, error) {
	return func(s setup) (client, error) {
		c := newRedis(s)
		locks := redislock.New(c)
		return slotsClient{&redislockClient{Client: c, locks: locks, ttl: s.ttl, every: d}}, nil
	}
}

type slotsClient struct{ *redislockClient }

func (c slotsClient) locker(string) locker { return &slots{redislockLock{client: c.redislockClient}} }

type slots struct{ redislockLock }

func (s *slots) lock(ctx context.Context) error {
	for n := 1; ; n++ {
		held, err := s.client.locks.Obtain(ctx, fmt.Sprint("slot ", n%permits), s.client.ttl, nil)
		if !errors.Is(err, redislock.ErrNotObtained) {
			s.held = held
			return err
		}
		if n%permits == 0 {
			if err := pauseFor(ctx, s.client.every); err != nil {
				return err
			}
		}
	}
}

// pauseFor waits for d, or for the end of ctx, whose error it then returns.
func pauseFor(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
