package redistest

import "time"

// Fastest returns the shortest time that measure reports: the machine's other
// work is not that of a script. It measures until a time is within limit, and for
// a minute at most. A shared machine may be 5 times slower for many seconds.
func Fastest(limit time.Duration, measure func() time.Duration) time.Duration {
	least := measure()
	for end := time.Now().Add(time.Minute); least > limit && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond) // the system interrupts a server less after a rest
		least = min(least, measure())
	}
	return least
}
