package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// In a real test, t is the *testing.T and there is no end method to call.

func ExampleStart() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()

	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))
	mu.Lock()
	r.Advance(time.Minute)
	fmt.Println("held after a minute:", mu.Lease().Context().Err() == nil)
	mu.Unlock()
	// Output: held after a minute: true
}

// A complete test. In a bubble, the code under test needs no fake clock.
func ExampleBubble() {
	_ = func(t *testing.T) { // TestPayWaits
		warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
			release := r.Hold("lock:invoice:42")
			time.AfterFunc(time.Minute, release)

			mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second)
			began := time.Now()
			mu.Lock() // blocks for a simulated minute
			defer mu.Unlock()
			if waited := time.Since(began); waited < time.Minute {
				t.Errorf("Lock returned after %v, want a minute", waited)
			}
		})
	}
}

// Each client simulates a separate process.
func ExampleRedis_Client() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	here := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))
	there := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	fmt.Println("here:", here.TryLock())
	fmt.Println("there:", there.TryLock())
	here.Unlock()
	// Output:
	// here: true
	// there: false
}

func ExampleRedis_Clock() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	mu.Lock()
	fmt.Println("valid for", r.Clock().Until(mu.Lease().Deadline()))
	mu.Unlock()
	// Output: valid for 9.898s
}

// A lease that is not renewed expires.
func ExampleRedis_Advance() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()), warlock.WithoutRenewal())

	mu.Lock()
	r.Advance(10 * time.Second)
	err := mu.UnlockContext(context.Background())
	fmt.Println("lost:", errors.Is(err, warlock.ErrLeaseLost))
	// Output: lost: true
}

// TryLock fails while another process holds the lock.
func ExampleRedis_Hold() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	release := r.Hold("lock:invoice:42")
	fmt.Println("while another process holds:", mu.TryLock())
	release()
	fmt.Println("after that:", mu.TryLock())
	mu.Unlock()
	// Output:
	// while another process holds: false
	// after that: true
}

// Another process holds 2 of 3 permits, so one is left.
func ExampleRedis_HoldPermits() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	sem := warlock.NewSemaphore(r.Client(), "lock:exports", 3, 10*time.Second,
		warlock.WithClock(r.Clock()))

	r.HoldPermits("lock:exports", 2, 3)
	fmt.Println(sem.TryAcquire(), sem.TryAcquire())
	sem.Release()
	// Output: true false
}

// A handler waits 2 seconds for a busy lock and then responds with 409.
func ExampleRedis_WaitForWaiters() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()), warlock.WithMaxWait(2*time.Second))
	handler := func(w http.ResponseWriter, req *http.Request) {
		err := mu.Do(req.Context(), func(context.Context) error { return nil })
		if errors.Is(err, warlock.ErrNotAcquired) {
			w.WriteHeader(http.StatusConflict)
		}
	}

	r.Hold("lock:invoice:42")
	response, done := httptest.NewRecorder(), make(chan struct{})
	go func() {
		defer close(done)
		handler(response, httptest.NewRequest("POST", "/invoices/42/pay", nil))
	}()
	r.WaitForWaiters("lock:invoice:42", 1) // otherwise Advance could run before the wait begins
	r.Advance(2 * time.Second)
	<-done
	fmt.Println(response.Code)
	// Output: 409
}

// Work under a lock stops when another process takes the lock.
func ExampleRedis_Steal() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))
	working, done := make(chan struct{}), make(chan error)
	go func() {
		done <- mu.Do(context.Background(), func(ctx context.Context) error {
			close(working)
			<-ctx.Done() // work until canceled
			return ctx.Err()
		})
	}()

	<-working
	r.Steal("lock:invoice:42")
	r.Advance(10 * time.Second)
	fmt.Println("lost:", errors.Is(<-done, warlock.ErrLeaseLost))
	// Output: lost: true
}

// The lease expires early on the server, as after a clock jump. The holder notices
// when it unlocks.
func ExampleRedis_Expire() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	mu.Lock()
	r.Expire("lock:invoice:42")
	err := mu.UnlockContext(context.Background())
	fmt.Println("lost:", errors.Is(err, warlock.ErrLeaseLost))
	// Output: lost: true
}

// During an outage, TryLockContext returns ErrUnavailable.
func ExampleRedis_Down() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	r.Down()
	_, err := mu.TryLockContext(context.Background())
	fmt.Println("unavailable:", errors.Is(err, warlock.ErrUnavailable))
	// Output: unavailable: true
}

func ExampleRedis_Freeze() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:refresh", 10*time.Second, warlock.WithClock(r.Clock()))

	r.Freeze()
	_, err := mu.WithMaxWait(250 * time.Millisecond).TryLockContext(context.Background())
	fmt.Println("unavailable:", errors.Is(err, warlock.ErrUnavailable))
	// Output: unavailable: true
}

// A holder survives an outage that is shorter than its TTL.
func ExampleRedis_Up() {
	t := new(fakeT) // stands in for *testing.T
	defer t.end()
	r := warlocktest.Start(t)
	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", 10*time.Second,
		warlock.WithClock(r.Clock()))

	mu.Lock()
	r.Down()
	r.Advance(5 * time.Second)
	r.Up()
	r.Advance(time.Minute)
	fmt.Println("held:", mu.Lease().Context().Err() == nil) // true
	mu.Unlock()
}
