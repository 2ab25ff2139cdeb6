//go:build !linux

package redistest

import "time"

// StartWithClock skips the test: setting a server's clock needs Linux.
func StartWithClock(tb TB, _ ...string) *Server {
	tb.Helper()
	requireClock(tb)
	return nil
}

// SetClock does nothing.
func (s *Server) SetClock(time.Duration) {}

// StopClock does nothing.
func (s *Server) StopClock(time.Time) {}

func (s *Server) preloadClock() { requireClock(s.tb) }

func requireClock(tb TB) {
	tb.Helper()
	tb.Skip("a server's clock can be set on Linux only")
}
