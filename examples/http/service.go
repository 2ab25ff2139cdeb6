package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

const (
	ttl     = 10 * time.Second
	maxWait = 250 * time.Millisecond // bounds the wait for the lock
	maxWork = 20 * time.Second       // bounds a payment
)

// A service pays invoices, one payment per invoice at a time across all processes.
type service struct {
	http.Handler
	invoices *warlock.Keyed
	pay      func(ctx context.Context, id string) error // does the work
}

// newService returns a service. opts are extra options for its locks.
func newService(
	client redis.UniversalClient, pay func(context.Context, string) error, observer warlock.Observer,
	opts ...warlock.Option,
) *service {
	opts = append(opts, warlock.WithMaxWait(maxWait), warlock.WithName("invoices"),
		warlock.WithObserver(observer))
	s := &service{invoices: warlock.NewKeyed(client, "lock:invoice:", ttl, opts...), pay: pay}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /invoices/{id}/pay", s.servePay)
	s.Handler = mux
	return s
}

// statusClientHungUp is what nginx logs if a client leaves before the response.
const statusClientHungUp = 499

func (s *service) servePay(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	paid := false
	err := s.invoices.Do(r.Context(), id, func(ctx context.Context) error {
		// A payment that has begun goes on if the client hangs up.
		ctx, cancel := context.WithTimeout(warlock.WhileHeld(ctx), maxWork)
		defer cancel()
		err := s.pay(ctx, id)
		paid = err == nil
		return err
	})
	var busy *warlock.BusyError
	switch {
	case paid: // even with ErrLeaseLost, which the metrics count
		fmt.Fprintln(w, "paid")
	case errors.Is(err, warlock.ErrLeaseLost): // it may have been made, so invite no retry
		http.Error(w, "the payment was interrupted: check the invoice", http.StatusInternalServerError)
	case errors.As(err, &busy):
		http.Error(w, "in use by "+holder(busy), http.StatusConflict)
	case errors.Is(err, warlock.ErrBadKey):
		http.Error(w, "no such invoice", http.StatusNotFound)
	case errors.Is(err, warlock.ErrNotAcquired):
		http.Error(w, "in use", http.StatusConflict)
	case errors.Is(err, warlock.ErrUnavailable): // the payment has not begun
		w.Header().Set("Retry-After", "1")
		http.Error(w, "try again later", http.StatusServiceUnavailable)
	case r.Context().Err() != nil && errors.Is(err, context.Canceled):
		w.WriteHeader(statusClientHungUp) // only for logs and metrics
	default:
		http.Error(w, "the payment failed", http.StatusInternalServerError)
	}
}

// holder returns a display name for the lock's holder.
func holder(busy *warlock.BusyError) string {
	if busy.Owner == "" {
		return "someone else"
	}
	return busy.Owner
}
