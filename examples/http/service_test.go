package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// start returns a service that locks on r and calls pay.
func start(
	t *testing.T, r *warlocktest.Redis, pay func(context.Context, string) error,
) (s *service, metrics http.Handler) {
	t.Helper()
	observer, metrics, err := newMetrics()
	if err != nil {
		t.Fatal(err)
	}
	return newService(r.Client(), pay, observer, warlock.WithOwner("web-1")), metrics
}

// postPay sends a payment request and returns the response.
func postPay(s *service, id string) *httptest.ResponseRecorder {
	resp := httptest.NewRecorder()
	s.ServeHTTP(resp, httptest.NewRequest("POST", "/invoices/"+id+"/pay", nil))
	return resp
}

// want checks the response's status and that its body contains text.
func want(t *testing.T, resp *httptest.ResponseRecorder, status int, text string) {
	t.Helper()
	if resp.Code != status || !strings.Contains(resp.Body.String(), text) {
		t.Errorf("got %d %q, want %d and %q", resp.Code, resp.Body, status, text)
	}
}

func paid(context.Context, string) error { return nil }

func TestPay(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, paid)
		want(t, postPay(s, "42"), http.StatusOK, "paid")
		want(t, postPay(s, "42"), http.StatusOK, "paid")
	})
}

// The response comes after 250 ms and names the holder.
func TestPayWhileAnotherProcessPays(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, paid)
		clerk := warlock.NewMutex(r.Client(), "lock:invoice:42", ttl, warlock.WithOwner("clerk 3"))
		clerk.Lock()
		began := time.Now()
		want(t, postPay(s, "42"), http.StatusConflict, "in use by clerk 3")
		if took := time.Since(began); took != maxWait {
			t.Errorf("the response took %v, want %v", took, maxWait)
		}
		clerk.Unlock()
		want(t, postPay(s, "42"), http.StatusOK, "paid")
	})
}

// Losing the lock cancels the work. Its outcome is unknown, so the client is not asked to retry.
func TestPayWithStolenLock(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, func(ctx context.Context, id string) error {
			r.Steal("lock:invoice:" + id)
			<-ctx.Done()
			if !errors.Is(context.Cause(ctx), warlock.ErrLeaseLost) {
				t.Errorf("the cause is %v", context.Cause(ctx))
			}
			return ctx.Err()
		})
		want(t, postPay(s, "42"), http.StatusInternalServerError, "check the invoice")
	})
}

// A payment that has succeeded is reported, although the lock was lost meanwhile.
func TestPayThatOutlastsItsLock(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, func(_ context.Context, id string) error {
			r.Steal("lock:invoice:" + id)
			return nil
		})
		want(t, postPay(s, "42"), http.StatusOK, "paid")
	})
}

func TestPayFinishesAfterTheClientHangsUp(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		ctx, hangUp := context.WithCancel(t.Context())
		s, _ := start(t, r, func(ctx context.Context, _ string) error {
			hangUp()
			return pause(ctx, time.Second)
		})
		resp := httptest.NewRecorder()
		s.ServeHTTP(resp, httptest.NewRequestWithContext(ctx, "POST", "/invoices/42/pay", nil))
		want(t, resp, http.StatusOK, "paid")
	})
}

func TestPayWhileRedisIsDown(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, paid)
		for _, fail := range []func(){r.Down, r.Freeze} {
			fail()
			want(t, postPay(s, "42"), http.StatusServiceUnavailable, "try again later")
			r.Up()
			want(t, postPay(s, "42"), http.StatusOK, "paid")
		}
	})
}

// A client that hangs up is not a failure of the service.
func TestPayThatIsCanceled(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, paid)
		ctx, hangUp := context.WithCancel(t.Context())
		hangUp()
		resp := httptest.NewRecorder()
		s.ServeHTTP(resp, httptest.NewRequestWithContext(ctx, "POST", "/invoices/42/pay", nil))
		want(t, resp, statusClientHungUp, "")
	})
}

func TestPayThatFails(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, _ := start(t, r, func(context.Context, string) error { return errors.New("no money") })
		want(t, postPay(s, "42"), http.StatusInternalServerError, "the payment failed")
	})
}

// The metrics include the lock group's name but no invoice key.
func TestMetrics(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		s, metrics := start(t, r, paid)
		release := r.Hold("lock:invoice:7")
		postPay(s, "42")
		postPay(s, "7")
		release()
		dump := httptest.NewRecorder()
		metrics.ServeHTTP(dump, httptest.NewRequest("GET", "/metrics", nil))
		text := dump.Body.String()
		for _, part := range []string{
			`warlock_lock_wait_duration_seconds_count{`, `warlock_lock_name="invoices"`,
			`warlock_lock_outcome="acquired"`, `warlock_lock_outcome="not_acquired"`,
			`warlock_lock_held`, `warlock_lock_waiting`,
		} {
			if !strings.Contains(text, part) {
				t.Errorf("the metrics do not have %s:\n%s", part, text)
			}
		}
		if strings.Contains(text, "invoice:") {
			t.Errorf("the metrics name an invoice:\n%s", text)
		}
	})
}
