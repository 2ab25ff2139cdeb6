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

// maxSecret is the maximum size of a credential file, in bytes.
const maxSecret = 64 << 10

// lastSecrets maps a file name to the secret last read from that file.
var lastSecrets sync.Map

// secret returns the user name or password in file, or "" if file is "".
//
// After one successful read it cannot fail. It returns the previous value if the
// file is a pipe, which can be read only once, or is missing or empty, as it may
// be while it is being replaced.
func secret(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	last, known := lastSecrets.Load(file)
	if info, err := os.Stat(file); known && err == nil && !info.Mode().IsRegular() {
		return last.(string), nil
	}
	value, err := readSecret(file)
	switch {
	case err == nil:
		lastSecrets.Store(file, value)
	case known:
		return last.(string), nil
	}
	return value, err
}

// readSecret returns the text of a file without its final line ending.
func readSecret(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSecret+1))
	if err != nil {
		return "", err
	}
	if len(data) > maxSecret {
		return "", fmt.Errorf("%s is too long for a user name or password", file)
	}
	if s := strings.TrimRight(decode(data), "\r\n"); s != "" {
		return s, nil
	}
	return "", fmt.Errorf("%s is empty: expected a user name or password", file)
}

// decode removes a byte order mark. If the mark says UTF-16, which is what Windows PowerShell
// writes, it converts the text to UTF-8.
func decode(data []byte) string {
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		units := make([]uint16, len(data)/2)
		_, _ = binary.Decode(data, order, units) // data is long enough
		if len(data)%2 == 0 && len(units) > 0 && units[0] == '\uFEFF' {
			return string(utf16.Decode(units[1:]))
		}
	}
	return string(bytes.TrimPrefix(data, []byte("\uFEFF")))
}
