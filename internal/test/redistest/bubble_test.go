package redistest

import (
	"testing"
	"time"
)

// Every exact timing assertion against a real server depends on this.
func TestServerFollowsTheBubble(t *testing.T) {
	OnRedis(t, func(t *testing.T, s *Server) {
		for range 100 {
			time.Sleep(time.Second + time.Microsecond)
			if got, err := s.Admin.Time(t.Context()).Result(); !got.Equal(time.Now()) {
				t.Fatalf("the server's time is %v (%v), want %v", got, err, time.Now())
			}
		}
		s.Do("CONFIG", "SET", "requirepass", "secret")
		if err := s.Client().Ping(t.Context()).Err(); err == nil {
			t.Error("a client without the password is served")
		}
	})
}
