package doctest

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/robfig/cron/v3"

	"github.com/warlock-go/warlock"
)

// startCron starts a scheduler that ticks at 60 s, 120 s and so on, each time late by lag.
func startCron(s *scenario, client *redis.Client, lag time.Duration, report task) *cron.Cron {
	scheduler := cron.New(cron.WithLocation(time.UTC), cron.WithChain(func(job cron.Job) cron.Job {
		return cron.FuncJob(func() { time.Sleep(lag); job.Run() })
	}))
	mu := warlock.NewMutex(client, "lock:job:report", 10*time.Second,
		warlock.WithMinHold(50*time.Second))
	_, err := scheduler.AddFunc("* * * * *", once(mu, report))
	fatalIf(s.t, err)
	scheduler.Start()
	s.t.Cleanup(func() { <-scheduler.Stop().Done() })
	return scheduler
}

func TestCron(t *testing.T) {
	runScenario(t, "a late tick is skipped silently", func(t *testing.T, s *scenario) {
		startCron(s, s.Client(), 0, s.work("a", time.Second))
		startCron(s, s.Client(), 5*time.Second, s.work("b", time.Second))
		s.at(90)
		s.expect("60s a starts", "61s a finishes")
		s.expectLog()
	})
	runScenario(t, "a job overruns its period", func(t *testing.T, s *scenario) {
		startCron(s, s.Client(), 0, s.work("a", 70*time.Second))
		startCron(s, s.Client(), 5*time.Second, s.work("b", time.Second))
		s.at(170)
		s.expect("60s a starts", "130s a finishes")
	})
	runScenario(t, "the lease is lost", func(t *testing.T, s *scenario) {
		startCron(s, s.Client(), 0, s.work("a", 30*time.Second))
		s.at(61)
		s.Link.Down()
		s.at(90)
		s.expect("60s a starts", "69s a is canceled")
		s.expectLog("ERROR job failed started=true")
	})
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		scheduler := startCron(s, s.Client(), 0, s.work("a", 55*time.Second))
		s.at(61)
		<-scheduler.Stop().Done()
		s.expect("60s a starts", "115s a finishes")
		s.expectFree("lock:job:report")
	})
	testSkipsTicks(t, "ERROR job failed started=false",
		func(s *scenario, job task) { startCron(s, s.Client(), 0, job) })
}
