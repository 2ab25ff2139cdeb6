package seededrt

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPatchMustMatchOnce(t *testing.T) {
	src := t.TempDir()
	if err := os.WriteFile(filepath.Join(src, "f"), []byte("a b c c"), 0o666); err != nil {
		t.Fatal(err)
	}
	files, err := apply(src, []patch{{"f", "a", "x"}, {"f", "b", "y"}})
	if want := "x y c c"; files["f"] != want {
		t.Errorf("got %q, %v; want %q", files["f"], err, want)
	}
	for _, p := range []patch{{"f", "c", "x"}, {"f", "d", "x"}, {"missing", "a", "x"}} {
		if _, err := apply(src, []patch{p}); err == nil {
			t.Errorf("%v was applied", p)
		}
	}
}
