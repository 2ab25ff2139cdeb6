package pace

import (
	"math"
	"testing"
	"time"
)

const ms = time.Millisecond

// busy returns the pace of a server that is a millisecond away, and has answered 100 requests a
// second for a minute, each after latency. now is the time of the last reply.
func busy(latency time.Duration) (p *Pace, now time.Time) {
	p, now = new(Pace), time.Unix(0, 0)
	p.OnReply(now.Add(-ms), now, 1, 1)
	for range 6000 {
		now = now.Add(10 * ms)
		p.OnReply(now.Add(-latency), now, 1, 100)
	}
	return p, now
}

const unlimited = 1_000_000

// limit returns how many new requests p admits at once.
func limit(p *Pace, l Load, timeLeft time.Duration, share Share) int {
	for l.Requests < unlimited && p.Admits(&l, timeLeft, share) {
		l.Requests++
	}
	return l.Requests
}

func TestLimitIsRateTimesTime(t *testing.T) {
	p, now := busy(600 * ms)
	for _, c := range []struct {
		timeLeft time.Duration
		share    Share
		want     int
	}{
		{800 * ms, Call, 0}, // the reply might be too late
		{1200 * ms, Call, 81},
		{3 * time.Second, Ballot, 76},
		{time.Minute, Call, 101},
		{math.MaxInt64, Call, 101},
	} {
		if got := limit(p, Load{Now: now}, c.timeLeft, c.share); got != c.want {
			t.Errorf("with %v left, the limit is %d, want %d", c.timeLeft, got, c.want)
		}
	}
}

func TestPromptServerHasNoLimit(t *testing.T) {
	p, now := busy(10 * ms)
	if got := limit(p, Load{Now: now}, time.Second, Call); got != unlimited {
		t.Errorf("the limit is %d", got)
	}
	if got := limit(p, Load{Now: now, Oldest: 400 * ms}, time.Second, Call); got != 68 {
		t.Errorf("while a reply is late, the limit is %d, want 68", got)
	}
}

// The requests of a backlog may all give up and be made again. That must not lift the limit.
func TestBacklogIsRemembered(t *testing.T) {
	p, now := busy(10 * ms)
	p.OnWait(now.Add(-900*ms), now)
	if got := limit(p, Load{Now: now}, time.Second, Call); got != unlimited {
		t.Errorf("after a short wait, the limit is %d", got)
	}
	p.OnWait(now.Add(-5*time.Second), now)
	for after, want := range map[time.Duration]int{
		0: 101, 2 * time.Second: 14, 3 * time.Second: unlimited,
	} {
		if got := limit(p, Load{Now: now.Add(after)}, time.Minute, Call); got != want {
			t.Errorf("%v after a backlog, the limit is %d, want %d", after, got, want)
		}
	}
}

func TestLimitFades(t *testing.T) {
	p, now := busy(600 * ms)
	if got := limit(p, Load{Now: now.Add(time.Second)}, time.Second, Call); got != unlimited {
		t.Errorf("a second after the last reply, the limit is %d", got)
	}
}

// The caller's share applies to the time that is left after the distance.
func TestDistanceRaisesTheLimit(t *testing.T) {
	p, now := busy(900 * ms)
	p.OnReply(now.Add(-900*ms), now, 0, 1)
	if got := limit(p, Load{Now: now}, 1200*ms, Call); got != 111 {
		t.Errorf("the limit is %d, want 111", got)
	}
}

// The latency of a client's own backlog is no distance. Or the limit would rise, and add to it.
func TestOwnBacklogDoesNotRaiseTheLimit(t *testing.T) {
	p, now := busy(900 * ms)
	if got := limit(p, Load{Now: now}, time.Minute, Call); got > 101 {
		t.Errorf("the limit is %d, want the replies of a second", got)
	}
}

// Requests that hang must not keep a healthy server idle.
func TestAStallLetsOneMoreRequestThrough(t *testing.T) {
	for newest, want := range map[time.Duration]bool{100 * ms: false, time.Second: true} {
		l := Load{Requests: 100, Oldest: time.Minute, Newest: newest}
		if got := l.IsLight(); got != want {
			t.Errorf("%v after the last request, IsLight = %v", newest, got)
		}
	}
}
