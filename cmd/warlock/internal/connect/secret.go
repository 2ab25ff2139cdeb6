package connect

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"unicode/utf16"
)

// maxSecret is the maximum size of a file with a user name, password or token, in bytes.
const maxSecret = 64 << 10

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
	return lastGood(file, func() (string, error) { return ReadSecret(file) })
}

// ReadSecret returns the text of a file, without a byte order mark or final line ending.
// An empty file is an error.
func ReadSecret(file string) (string, error) { return readText(file, maxSecret) }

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

// readText is like ReadSecret for a file of at most limit bytes. It reads a pipe only once.
func readText(file string, limit int) (string, error) {
	last, known := lastTexts.Load(file)
	if info, err := os.Stat(file); known && err == nil && !info.Mode().IsRegular() {
		return last.(string), nil
	}
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, int64(limit)+1))
	if err != nil {
		return "", err
	}
	if len(data) > limit {
		return "", fmt.Errorf("%s is too long: the limit is %d KiB", file, limit>>10)
	}
	text := trimBlankLines(decode(data))
	if text == "" {
		return "", fmt.Errorf("%s is empty", file)
	}
	lastTexts.Store(file, text)
	return text, nil
}

// trimBlankLines removes the final line ending and any blank lines after it. Spaces at the end
// of the last line stay, since they may belong to a password.
func trimBlankLines(text string) string {
	end := len(strings.TrimRight(text, " \t\r\n"))
	if i := strings.IndexAny(text[end:], "\r\n"); i >= 0 {
		return text[:end+i]
	}
	return text
}

// decode removes a byte order mark. If the mark says UTF-16, which is what Windows PowerShell
// writes, it converts the text to UTF-8.
func decode(data []byte) string {
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(data) >= 2 && len(data)%2 == 0 && order.Uint16(data) == '\uFEFF' {
			units := make([]uint16, len(data)/2)
			_, _ = binary.Decode(data, order, units) // data is long enough
			return string(utf16.Decode(units[1:]))
		}
	}
	return string(bytes.TrimPrefix(data, []byte("\uFEFF")))
}
