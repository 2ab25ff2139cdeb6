package connect

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxFileSize bounds what is read from a file. A system's CA bundle has about 200 KiB.
const maxFileSize = 4 << 20

var (
	lastTexts  sync.Map // maps a file name to the text last read from that file
	lastValues sync.Map // maps a key of lastGood to its last value
)

// secret returns the user name or password in file, or "" if file is "". After one
// successful read it cannot fail.
func secret(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	return lastGood(file, func() (string, error) {
		text, err := ReadSecret(file)
		if strings.ContainsAny(text, "\r\n") {
			return "", fmt.Errorf("%s has more than one line: "+
				"remove every line but the one with the password or user name", file)
		}
		return text, err
	})
}

// lastGood returns the result of load. If load fails, as it may while a file is being
// replaced, it returns the last value that was loaded for key, if there is one.
func lastGood[T any](key any, load func() (T, error)) (T, error) {
	value, err := load()
	if err == nil {
		lastValues.Store(key, value)
	} else if last, ok := lastValues.Load(key); ok {
		return last.(T), nil
	}
	return value, err
}

// ReadSecret returns the text of a file, without a byte order mark or line endings at its end.
// An empty file is an error. It reads a pipe only once.
func ReadSecret(file string) (string, error) {
	last, known := lastTexts.Load(file)
	if info, err := os.Stat(file); known && err == nil && !info.Mode().IsRegular() {
		return last.(string), nil
	}
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	decoded := transform.NewReader(f, unicode.BOMOverride(transform.Nop))
	data, err := io.ReadAll(io.LimitReader(decoded, maxFileSize+1))
	text := strings.TrimRight(string(data), "\r\n")
	switch {
	case err != nil:
		return "", err
	case len(data) > maxFileSize:
		return "", fmt.Errorf("%s is too long: the limit is %d MiB", file, maxFileSize>>20)
	case text == "":
		return "", fmt.Errorf("%s is empty", file)
	}
	lastTexts.Store(file, text)
	return text, nil
}
