//go:build !unix

package job

import (
	"errors"
	"os"
)

// Signals are the signals that Run forwards to the command.
var Signals = []os.Signal{os.Interrupt}

// IsFatal reports true.
func IsFatal(os.Signal) bool { return true }

// Run fails, because it needs Unix process groups.
func Run(Command, Lease, chan os.Signal) (Outcome, error) {
	return Outcome{NotStarted: true}, errors.New("warlock run is supported only on Unix")
}

// Interrupt does nothing.
func Interrupt() {}

// ReapOrphans does nothing.
func ReapOrphans() {}

// IsGuard reports false.
func IsGuard() bool { return false }

// Guard does nothing.
func Guard() {}
