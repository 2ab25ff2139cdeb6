package warlock_test

import (
	"testing"

	"github.com/warlock-go/warlock/internal/test/locktest"
)

func TestMain(m *testing.M) { locktest.Main(m) }
