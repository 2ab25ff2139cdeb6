package doctest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// A gocronProcess starts a scheduler that runs each job now and then once a minute.
type gocronProcess func(s *scenario, client *redis.Client, jobs ...task) (shutdown func() error)

func startWithLocker(s *scenario, client *redis.Client, jobs ...task) func() error {
	locks := warlock.NewKeyed(client, "lock:job:", 10*time.Second,
		warlock.WithMinHold(50*time.Second))
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(jobLocker{locks}))
	fatalIf(s.t, err)
	return schedule(s, scheduler, jobs, scheduler.Shutdown)
}

func startWithElector(s *scenario, client *redis.Client, jobs ...task) func() error {
	ctx := context.Background()
	leader := warlock.NewMutex(client, "lock:leader:jobs", 10*time.Second)
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedElector(&jobElector{leader: leader}))
	fatalIf(s.t, err)
	return schedule(s, scheduler, jobs, func() error {
		if err := scheduler.Shutdown(); err != nil {
			return err // a job is still running: exit without unlocking
		}
		_ = leader.UnlockContext(ctx) // ErrNotHeld unless this process leads
		return nil
	})
}

func schedule(
	s *scenario, scheduler gocron.Scheduler, jobs []task, stop func() error,
) func() error {
	for _, job := range jobs {
		_, err := scheduler.NewJob(gocron.DurationJob(time.Minute), gocron.NewTask(job),
			gocron.WithName("report"), gocron.WithStartAt(gocron.WithStartImmediately()))
		fatalIf(s.t, err)
	}
	scheduler.Start()
	s.WaitIdle()
	stop = sync.OnceValue(stop)
	s.t.Cleanup(func() { _ = stop() })
	return stop
}

func TestGocronLocker(t *testing.T) {
	testGocron(t, startWithLocker)
	runScenario(t, "a failed unlock is logged", func(t *testing.T, s *scenario) {
		startWithLocker(s, s.partitioned(), s.work("a", 2*time.Second))
		s.at(30)
		s.expectLog("warlock: release failed op=Unlock ")
	})
	runScenario(t, "a lost lease neither stops nor repeats the job", func(t *testing.T, s *scenario) {
		startWithLocker(s, s.partitioned(), s.work("a", 30*time.Second))
		s.at(20)
		startWithLocker(s, s.Client(), s.work("b", time.Second))
		s.at(70)
		s.expect("0s a starts", "30s a finishes")
		s.expectLog("lease lost while")
	})
}

func TestGocronElector(t *testing.T) {
	testGocron(t, startWithElector)
	runScenario(t, "a lost lease does not stop the job", func(t *testing.T, s *scenario) {
		startWithElector(s, s.partitioned(), s.work("a", 30*time.Second))
		s.at(20)
		startWithElector(s, s.Client(), s.work("b", time.Second))
		s.at(70)
		s.expect("0s a starts", "20s b starts", "21s b finishes", "30s a finishes")
		s.expectLog("lease lost while")
	})
	runScenario(t, "jobs of one tick all run", func(t *testing.T, s *scenario) {
		startWithElector(s, s.Client(), s.work("x", 0), s.work("y", 0))
		s.expect("0s x starts", "0s x finishes", "0s y starts", "0s y finishes")
	})
	runScenario(t, "a lost lease is taken again", func(t *testing.T, s *scenario) {
		startWithElector(s, s.Client(), s.work("a", 0))
		s.Do("DEL", "lock:leader:jobs")
		s.at(60)
		s.expect("0s a starts", "0s a finishes", "60s a starts", "60s a finishes")
		if s.Get("lock:leader:jobs") == "" {
			t.Error("the job ran without the lock")
		}
	})
	runScenario(t, "a second Shutdown does not wait", func(t *testing.T, s *scenario) {
		scheduler, err := gocron.NewScheduler()
		fatalIf(t, err)
		s.start("a",
			schedule(s, scheduler, []task{s.uncancelable("a", time.Minute)}, scheduler.Shutdown))
		s.at(11)
		s.start("a", scheduler.Shutdown)
		s.at(11)
		s.expect("0s a starts", "10s a returns "+stopTimedOut, "11s a returns nil")
	})
}

var stopTimedOut = gocron.ErrStopJobsTimedOut.Error()

// testGocron checks what the locker and the elector have in common.
func testGocron(t *testing.T, start gocronProcess) {
	runScenario(t, "a late tick is skipped silently", func(t *testing.T, s *scenario) {
		start(s, s.Client(), s.work("a", time.Second))
		s.at(5)
		start(s, s.Client(), s.work("b", time.Second))
		s.at(70)
		s.expect("0s a starts", "1s a finishes", "60s a starts", "61s a finishes")
		s.expectLog()
	})
	testSkipsTicks(t, "ERROR job skipped", func(s *scenario, job task) { start(s, s.Client(), job) })
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		shutdown := start(s, s.Client(), s.work("a", time.Hour))
		s.at(55)
		s.start("a", shutdown)
		s.at(56)
		start(s, s.Client(), s.work("b", time.Second))
		s.at(57)
		s.expect("0s a starts", "55s a is canceled", "55s a returns nil",
			"56s b starts", "57s b finishes")
		s.expectLog()
	})
	runScenario(t, "Shutdown times out", func(t *testing.T, s *scenario) {
		client := s.Client()
		s.start("a", start(s, client, s.uncancelable("a", 70*time.Second)))
		s.at(60)
		start(s, s.Client(), s.work("b", time.Second))
		s.at(65)
		fatalIf(t, client.Close()) // the process exits
		s.at(121)
		s.expect("0s a starts", "10s a returns "+stopTimedOut, "70s a finishes",
			"120s b starts", "121s b finishes")
	})
}
