package contract_test

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A package that sees redis.Client takes seconds to compile: see internal/send/client.go.
func TestOnlyTheEdgeSeesTheClient(t *testing.T) {
	redistest.SkipUnlessLong(t) // it may have to compile the library
	redistest.Require(t, "go")
	const (
		library = "github.com/warlock-go/warlock"
		user    = library + "/internal/test/contract/testdata/user"
		wrapper = "go.shape.struct { *github.com/redis/go-redis/v9.baseClient"
	)
	edge := []string{library, library + "/internal/send"}
	// The gate turns off inlining, which would hide types that an inlined function brings along.
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps",
		"-gcflags="+library+"/...=", "-f", "{{.ImportPath}} {{.Export}}", user)
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for line := range strings.Lines(string(out)) {
		name, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if !strings.HasPrefix(name, library) {
			continue
		}
		archive, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(archive, []byte(wrapper)) {
			got = append(got, name)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, edge) {
		t.Errorf("wrappers for redis.Client are generated in %q, want only in %q", got, edge)
	}
}
