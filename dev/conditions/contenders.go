package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// The names of the contenders that are not commits.
const (
	checkout = "checkout"
	plain    = "redislock"
)

// A contender is a column of the table.
type contender struct {
	name    string
	program string // this command, built with the contender's library
}

// build builds this command as $1/run, with the library of commit $0 and the harness of the
// checkout.
const build = `
set -e
cd "$(git rev-parse --show-toplevel)"
git archive "$0" | tar -x -C "$1"
rm -rf "$1/internal/bubble" "$1/internal/test" "$1/dev"
tar -c go.mod go.sum internal/bubble internal/test \
	dev/go.mod dev/go.sum dev/conditions | tar -x -C "$1"
cd "$1/dev"
GOWORK=off go build -trimpath -buildvcs=false -o ../run ./conditions
`

// newContender returns the contender with that name. It builds a commit in a directory below temp.
func newContender(ctx context.Context, name, temp string) (contender, error) {
	if name == checkout || name == plain {
		self, err := os.Executable()
		return contender{name: name, program: self}, err
	}
	dir, err := os.MkdirTemp(temp, "")
	if err != nil {
		return contender{}, err
	}
	out, err := exec.CommandContext(ctx, "sh", "-c", build, name, dir).CombinedOutput()
	if err != nil {
		return contender{}, fmt.Errorf("building %s: %w\n%s", name, err, out)
	}
	return contender{name: name, program: filepath.Join(dir, "run")}, nil
}
