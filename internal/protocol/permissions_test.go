package protocol

import (
	"io/fs"
	"strings"
	"testing"
)

// Servers before Redis 7.2 report a denied command by its line in the script.
func TestEachLineCallsOneCommand(t *testing.T) {
	names, _ := fs.Glob(files, "lua/*.lua")
	nested, _ := fs.Glob(files, "lua/*/*.lua")
	for _, name := range append(names, nested...) {
		if strings.HasPrefix(name, "lua/multikey/") { // their errors are not reported
			continue
		}
		text, err := files.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			if len(scriptCall.FindAllString(line, -1)) > 1 {
				t.Errorf("%s calls two commands on one line: %s", name, line)
			}
		}
	}
}
