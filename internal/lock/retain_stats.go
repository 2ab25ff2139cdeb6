package lock

import "time"

// RetentionStats is the history of a key that decides whether retaining it pays off.
type RetentionStats struct {
	lastUsed    time.Time // when this process last released it, or zero
	cooldownEnd time.Time // it is not retained before then
	cooldown    time.Duration
}

const (
	// The cooldown after a recall doubles from minCooldown to maxCooldown.
	minCooldown = 10 * time.Millisecond
	maxCooldown = 10 * time.Second

	// minReuses is how often a grant must be reused to make up for its recall,
	// which costs another process about as much as one reuse saves.
	minReuses = 4
)

// worthwhile reports whether the key is not cooling down, and was used so
// recently that a retained grant would still be there.
func (s *RetentionStats) worthwhile(now time.Time, maxIdle time.Duration) bool {
	return !s.lastUsed.IsZero() && now.Sub(s.lastUsed) < maxIdle && !now.Before(s.cooldownEnd)
}

// onRecalled records the release of a grant that another process wanted.
func (s *RetentionStats) onRecalled(now time.Time, reuses int) {
	s.lastUsed = now
	switch {
	case reuses >= minReuses:
		s.cooldown /= 2
	case !now.Before(s.cooldownEnd):
		s.cooldown = min(max(2*s.cooldown, minCooldown), maxCooldown)
		s.cooldownEnd = now.Add(s.cooldown)
	}
}

// onExpired records the release of an idle grant that nobody recalled.
func (s *RetentionStats) onExpired(now time.Time) {
	s.lastUsed = now
	s.cooldown /= 2
}
