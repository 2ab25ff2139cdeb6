package keyed

import (
	"fmt"
	"testing"
)

// A full statsCache still has the latest ID, and nothing for an unknown one.
func TestStatsCache(t *testing.T) {
	p := new(statsCache[int])
	last := 10*len(p) - 1
	for i := range last + 1 {
		p.put(fmt.Sprint(i), i)
	}
	if got := p.get(fmt.Sprint(last)); got != last {
		t.Errorf("the value for the last ID is %d, want %d", got, last)
	}
	if got := p.get("never used"); got != 0 {
		t.Errorf("the value for an unused ID is %d", got)
	}
}
