package contract_test

import (
	"os/exec"
	"reflect"
	"testing"

	"github.com/warlock-go/warlock"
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

func TestNoExportedOrPromotedFields(t *testing.T) {
	for _, typ := range []reflect.Type{
		reflect.TypeFor[warlock.Mutex](), reflect.TypeFor[warlock.RWMutex](),
		reflect.TypeFor[warlock.Keyed](), reflect.TypeFor[warlock.Lease](),
	} {
		for _, f := range reflect.VisibleFields(typ) {
			if f.IsExported() {
				t.Errorf("users of %v can read and write its field %s", typ, f.Name)
			}
		}
	}
}
