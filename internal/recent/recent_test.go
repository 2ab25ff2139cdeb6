package recent

import (
	"strconv"
	"testing"
)

func TestIDsKeepsTheLatest(t *testing.T) {
	const limit = 10
	var r IDs
	for added := range 4 * limit {
		r.Add(strconv.Itoa(added), limit)
		for id := range 4 * limit {
			want := id <= added && id > added-limit
			if got := r.Has(strconv.Itoa(id)); got != want {
				t.Fatalf("after ID %d, Has(%d) = %v, want %v", added, id, got, want)
			}
		}
	}
}
