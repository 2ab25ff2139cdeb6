// These tests need the patches. The soak's check of replay runs them.
package orders

import (
	"fmt"
	"math/rand"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/sim/seededrt"
)

// A seed always gives the same order, and other seeds give others.
func TestOrders(t *testing.T) {
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(-1)
	for name, draw := range map[string]func() []int{
		"timers": timers, "select": selects, "map": pointerKeys,
		"math/rand": func() []int { return rand.Perm(10) },
	} {
		synctest.Test(t, func(t *testing.T) {
			orders := make(map[string]bool)
			for seed := range uint64(20) {
				seededrt.Seed(seed)
				first := fmt.Sprint(draw())
				seededrt.Seed(seed)
				if second := fmt.Sprint(draw()); second != first {
					t.Errorf("%s, seed %d: %s, then %s", name, seed, first, second)
				}
				orders[first] = true
			}
			if len(orders) < 10 {
				t.Errorf("%s: 20 seeds give only %d orders", name, len(orders))
			}
		})
	}
}

func timers() (order []int) {
	fired := make(chan int, 10)
	for i := range cap(fired) {
		time.AfterFunc(time.Second, func() { fired <- i })
	}
	for range cap(fired) {
		order = append(order, <-fired)
	}
	return order
}

func selects() (order []int) {
	c := make(chan int, 1)
	for range 10 {
		select {
		case c <- 0:
		case c <- 1:
		}
		order = append(order, <-c)
	}
	return order
}

func pointerKeys() (order []int) {
	m := make(map[*int]bool)
	for i := range 50 {
		m[&i] = true
	}
	for key := range m {
		order = append(order, *key)
	}
	return order
}
