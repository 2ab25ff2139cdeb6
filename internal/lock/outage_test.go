package lock

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

type outageRecorder struct{ reports, elapsed atomic.Int64 }

func (r *outageRecorder) reportOutage(d time.Duration) {
	r.reports.Add(1)
	r.elapsed.Store(int64(d))
}

// An outage is reported after unresponsiveAfter, and then every outageLogInterval.
func TestOutageIsReportedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w outageMonitor[*outageRecorder]
		r := new(outageRecorder)
		after := func(d time.Duration, want int64) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			if n := r.reports.Load(); n != want {
				t.Errorf("after %v more: %d reports, want %d", d, n, want)
			}
		}
		w.begin(r)
		after(unresponsiveAfter-1, 0)
		after(1, 1)
		after(outageLogInterval-1, 1)
		after(1, 2)
		after(outageLogInterval, 3)
		got, want := time.Duration(r.elapsed.Load()), unresponsiveAfter+2*outageLogInterval
		if got != want {
			t.Errorf("reported an outage of %v, want %v", got, want)
		}
		w.end()
		after(2*outageLogInterval, 3)

		w.begin(r) // a second outage
		after(unresponsiveAfter, 4)
		w.end()
		w.begin(r)
		after(outageLogInterval, 4) // there was a reply
		after(unresponsiveAfter, 5)
		w.end()
		after(2*outageLogInterval, 5)
		if w.armed.Load() {
			t.Error("the timer runs with no request in flight")
		}
	})
}
