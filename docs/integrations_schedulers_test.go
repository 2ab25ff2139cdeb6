package docs_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
	"github.com/robfig/cron/v3"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// awaitQueue waits until somebody waits for the lock of a key.
func awaitQueue(t *testing.T, s *redistest.Server, key string) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		status, err := warlock.Inspect(t.Context(), s.Admin, key)
		fatalIf(t, err)
		return len(status.Waiting) > 0
	}, "somebody waits for %s", key)
}

// receive returns what comes through a channel soon.
func receive[T any](t *testing.T, c <-chan T, what string) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(redistest.Patience):
		t.Fatalf("not within %v: %s", redistest.Patience, what)
	}
	return value
}

// A machine whose tick comes when the job is done does not run it again.
func TestGocronRunsAJobOnOneMachine(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for machine, want := range []string{"ran", "refused"} {
			if got := tickGocron(t, s.Client()); got != want {
				t.Errorf("machine %d %s, want %s", machine+1, got, want)
			}
		}
	})
}

// tickGocron has a machine tick once. It returns what the machine did then.
func tickGocron(t *testing.T, client redis.UniversalClient) string {
	t.Helper()
	locks := warlock.NewKeyed(client, "job:", 10*time.Second, warlock.WithMinHold(50*time.Second))
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(jobLocker{locks}))
	fatalIf(t, err)
	outcome := make(chan string, 1)
	_, err = scheduler.NewJob(
		gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()),
		gocron.NewTask(func() { outcome <- "ran" }), gocron.WithName("report"),
		gocron.WithEventListeners(gocron.AfterLockError(func(uuid.UUID, string, error) {
			outcome <- "refused"
		})),
	)
	fatalIf(t, err)
	scheduler.Start()
	defer func() { fatalIf(t, scheduler.Shutdown()) }() // after the unlock
	return receive(t, outcome, "the tick")
}

// The process that leads runs all jobs. When it has stopped, another one does.
func TestGocronHasALeader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		runs, stop := startGocronLeader(t, s.Client())
		time.Sleep(1500 * time.Millisecond)
		others, _ := startGocronLeader(t, s.Client())
		time.Sleep(3200 * time.Millisecond)
		if first, second := runs.Load(), others.Load(); first != 4 || second != 0 {
			t.Errorf("the processes ran %d and %d jobs, want 4 and 0", first, second)
		}
		stop()
		time.Sleep(2 * time.Second)
		if first, second := runs.Load(), others.Load(); first != 4 || second != 2 {
			t.Errorf("after the first stopped, they ran %d and %d jobs, want 4 and 2", first, second)
		}
	})
}

// startGocronLeader starts a process that counts the runs of a job, one a second, until
// stop is called.
func startGocronLeader(
	t *testing.T, client redis.UniversalClient,
) (runs *atomic.Int64, stop func()) {
	t.Helper()
	leader := warlock.NewMutex(client, "leader:jobs", 10*time.Second)
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedElector(&jobElector{mu: leader}))
	fatalIf(t, err)
	runs = new(atomic.Int64)
	count := gocron.NewTask(func() { runs.Add(1) })
	_, err = scheduler.NewJob(gocron.DurationJob(time.Second), count)
	fatalIf(t, err)
	scheduler.Start()
	stop = sync.OnceFunc(func() {
		err := errors.Join(scheduler.Shutdown(), leader.UnlockContext(context.Background()))
		if err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return runs, stop
}

// A process that has lost its lease can lead again.
func TestGocronLeadsAgain(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		leader := warlock.NewMutex(s.Client(), "leader:jobs", 100*time.Millisecond)
		elector := &jobElector{mu: leader}
		for range 2 {
			fatalIf(t, elector.IsLeader(t.Context()))
			s.Do("DEL", "leader:jobs")
			receive(t, leader.Lease().Context().Done(), "the lease is lost")
		}
	})
}

func TestCronRunsAJobOnOneMachine(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var runs atomic.Int64
		report := func(context.Context) error { runs.Add(1); return nil }
		for machine := 1; machine <= 2; machine++ {
			tickCron(t, s.Client(), report)
			if n := runs.Load(); n != 1 {
				t.Errorf("after the tick of machine %d, the job has run %d times, want 1", machine, n)
			}
		}
	})
}

// tickCron has a machine tick once, and returns after that.
func tickCron(t *testing.T, client redis.UniversalClient, report func(context.Context) error) {
	t.Helper()
	done := make(chan bool)
	scheduler := cron.New(cron.WithParser(onceSoon{}), cron.WithChain(func(job cron.Job) cron.Job {
		return cron.FuncJob(func() { job.Run(); close(done) })
	}))
	mu := warlock.NewMutex(client, "job:report", 10*time.Second, warlock.WithMinHold(50*time.Second))
	_, err := scheduler.AddFunc("* * * * *", once(mu, report))
	fatalIf(t, err)
	scheduler.Start()
	defer scheduler.Stop()
	receive(t, done, "the tick")
}

// onceSoon reads each crontab line as: once, in a moment.
type onceSoon struct{}

func (onceSoon) Parse(string) (cron.Schedule, error) { return new(soon), nil }

// soon is a schedule. It has told its only tick if it is true.
type soon bool

func (told *soon) Next(now time.Time) time.Time {
	if *told {
		return time.Time{} // never
	}
	*told = true
	return now.Add(time.Millisecond)
}
