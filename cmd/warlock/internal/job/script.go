package job

import (
	"io"
	"os"
	"strings"
)

// FirstLine returns as much of a program's first line as the kernel reads, without the "\n".
func FirstLine(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	head, err := io.ReadAll(io.LimitReader(f, 256))
	line, _, _ := strings.Cut(string(head), "\n")
	return line, err
}
