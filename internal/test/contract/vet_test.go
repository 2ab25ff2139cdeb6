package contract_test

import (
	"os/exec"
	"testing"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestVetReportsCopies(t *testing.T) {
	redistest.SkipUnlessLong(t)
	redistest.Require(t, "go")
	out, err := exec.CommandContext(t.Context(), "go", "vet", "./testdata/copies").CombinedOutput()
	if err == nil {
		t.Fatal("go vet accepts a copy of a Mutex")
	}
	locktest.Contains(t, string(out), "passes lock by value",
		"warlock.Mutex", "warlock.RWMutex", "warlock.Keyed")
}
