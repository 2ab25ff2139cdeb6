package cleanup

import (
	"strconv"
	"testing"
)

func TestReleasedKeepsTheLatest(t *testing.T) {
	var r Released
	for i := range 4 * generation {
		r.Add(strconv.Itoa(i))
		if oldest := max(0, i-generation); !r.Has(strconv.Itoa(oldest)) {
			t.Fatalf("ID %d is forgotten after ID %d", oldest, i)
		}
		if r.Has(strconv.Itoa(i - 2*generation)) {
			t.Fatalf("more than two generations are kept after ID %d", i)
		}
	}
}
