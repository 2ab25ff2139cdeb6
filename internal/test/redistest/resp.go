package redistest

import (
	"bufio"
	"bytes"
	"io"
	"slices"
	"strconv"
	"strings"
)

// appendValue reads one RESP value from r and appends its raw bytes to p.
func appendValue(p []byte, r *bufio.Reader) ([]byte, error) {
	for left := 1; left > 0; left-- {
		line, err := r.ReadBytes('\n')
		if err != nil {
			return p, err
		}
		p = append(p, line...)
		switch n := length(line); line[0] {
		case '*', '~', '>':
			left += max(n, 0)
		case '%':
			left += 2 * n
		case '$', '=', '!':
			if n < 0 {
				continue
			}
			start := len(p)
			p = slices.Grow(p, n+2)[:start+n+2]
			if _, err := io.ReadFull(r, p[start:]); err != nil {
				return p, err
			}
		}
	}
	return p, nil
}

// length returns the length in the header line of a RESP string or aggregate.
func length(line []byte) int {
	if !bytes.ContainsAny(line[:1], "*~>%$=!") {
		return 0
	}
	n, _ := strconv.Atoi(string(bytes.TrimSpace(line[1:]))) // the input is valid RESP
	return n
}

// A command is one request to a server.
type command struct {
	name string   // in lower case
	args [][]byte // after the name
	raw  []byte   // the encoded command
}

// A splitter splits a client's byte stream into commands.
type splitter struct{ rest []byte }

// split keeps p, and returns the commands that are now complete.
func (s *splitter) split(p []byte) (commands []command) {
	if len(s.rest) > 0 {
		p = append(s.rest, p...)
	}
	s.rest = p
	for {
		c, ok := firstCommand(s.rest)
		if !ok {
			return commands
		}
		commands, s.rest = append(commands, c), s.rest[len(c.raw):]
	}
}

// firstCommand parses the array of strings at the start of p, if it is
// complete. Other data, such as a TLS handshake, is never complete.
func firstCommand(p []byte) (c command, ok bool) {
	header, rest, ok := bytes.Cut(p, []byte("\r\n"))
	if !ok || p[0] != '*' {
		return c, false
	}
	words := make([][]byte, length(header))
	for i := range words {
		if header, rest, ok = bytes.Cut(rest, []byte("\r\n")); !ok {
			return c, false
		}
		n := length(header)
		if len(rest) < n+2 {
			return c, false
		}
		words[i], rest = rest[:n], rest[n+2:]
	}
	return command{strings.ToLower(string(words[0])), words[1:], p[:len(p)-len(rest)]}, true
}

// A marker is an unknown command whose error reply marks a position in the
// reply stream. Unlike PING or ECHO, it gets a reply in every connection state,
// needs no permission, and is not counted in INFO commandstats.
type marker string

const markerPrefix = "redistest-"

func (m marker) request() []byte {
	return []byte("*1\r\n$" + strconv.Itoa(len(m)) + "\r\n" + string(m) + "\r\n")
}

func (m marker) isReply(value []byte) bool {
	return value[0] == '-' && bytes.Contains(value, []byte(m))
}
