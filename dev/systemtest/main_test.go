package systemtest

import (
	"testing"

	"github.com/warlock-go/warlock/internal/test/locktest"
)

func TestMain(m *testing.M) { locktest.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
