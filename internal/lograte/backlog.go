package lograte

import "github.com/warlock-go/warlock/internal/guard"

// maxBacklog bounds the lines that wait for a slow or blocked logger.
const maxBacklog = 4096

// A line is a log line about the lock on key.
type line struct {
	key   string
	write func()
}

// Post has write called in the background, after the lines that were posted before. It never
// blocks, and a blocked logger holds up only one goroutine. The line is dropped if the backlog is
// full, or if the client of the lock on key is closed when its turn comes.
func (l *Limiter) Post(key string, write func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.backlog) == maxBacklog {
		return
	}
	l.backlog = append(l.backlog, line{key: key, write: write})
	if len(l.backlog) == 1 {
		go l.writeFirst(l.backlog[0])
	}
}

// writeFirst writes the first line of the backlog. A logger's panic has no caller to resume in,
// so it only costs that line.
func (l *Limiter) writeFirst(first line) {
	defer l.advance() // even if the logger exits the goroutine
	if !l.Closed(first.key) {
		_ = guard.Call(func() error {
			first.write()
			return nil
		})
	}
}

// advance removes the first line of the backlog, and starts to write the next.
func (l *Limiter) advance() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.backlog[0] = line{}
	l.backlog = l.backlog[1:]
	if len(l.backlog) > 0 {
		go l.writeFirst(l.backlog[0])
	}
}
