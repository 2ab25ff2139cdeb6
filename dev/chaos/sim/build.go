package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"

	"github.com/warlock-go/warlock/dev/chaos/sim/seededrt"
)

const workerPackage = "github.com/warlock-go/warlock/dev/chaos/sim/worker"

// BuildWorker returns a [Search.Program] with the seeded runtime, which it builds in dir unless
// self, the running program, has that runtime. If it cannot, it warns and returns self.
func BuildWorker(ctx context.Context, self, dir string, warnings io.Writer) string {
	if seededrt.Active() {
		return self
	}
	program := filepath.Join(dir, "worker")
	if err := buildSeeded(ctx, program); err != nil {
		fmt.Fprintln(warnings, "warning: the runtime is not seeded, so seeds may not replay:", err)
		return self
	}
	return program
}

func buildSeeded(ctx context.Context, program string) error {
	if hasRaceDetector() {
		return errors.New("the race detector schedules goroutines at random")
	}
	overlay, err := seededrt.WriteOverlay(ctx, filepath.Dir(program))
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-overlay", overlay, "-o", program,
		workerPackage)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, out)
	}
	return nil
}

func hasRaceDetector() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
