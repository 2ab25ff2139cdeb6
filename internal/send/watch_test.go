package send_test

import (
	"context"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A batch that hangs is not sent again once a command in it is unwanted. The others are.
func TestAsyncCommandIsResentWithoutItsBatch(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		s.Link.FailNext(1, redistest.Dropped)
		brief, cancel := context.WithTimeout(t.Context(), 100*ms)
		defer cancel()
		results := make(chan send.Result, 1)
		p.SendAsync(brief, send.Echo("unwanted"), ms, func(send.Result) {})
		p.SendAsync(t.Context(), send.Echo("wanted"), ms, func(r send.Result) { results <- r })
		began := time.Now()
		if r := <-results; r.Reply != "wanted" || time.Since(began) > time.Second {
			t.Errorf("got %v after %v", r, time.Since(began))
		}
	})
}
