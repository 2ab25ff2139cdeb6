package bubble_test

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/bubble"
)

// A carrier records what is written.
type carrier struct {
	written []byte
	closed  bool
}

func (c *carrier) Carry(p []byte) { c.written = append(c.written, p...) }
func (c *carrier) Closed()        { c.closed = true }

// Read returns delivered data before the error from End.
func TestConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := new(carrier)
		conn := bubble.NewConn(sink)
		const text = "to the other end"
		if _, err := io.WriteString(conn, text); err != nil || string(sink.written) != text {
			t.Errorf("carried %q, %v", sink.written, err)
		}
		read := func() string {
			p := make([]byte, 100)
			n, err := conn.Read(p)
			if err != nil {
				return err.Error()
			}
			return string(p[:n])
		}
		got := make(chan string)
		go func() { got <- read() }()
		synctest.Wait() // until the read blocks
		conn.Deliver([]byte("hello"))
		if text := <-got; text != "hello" {
			t.Errorf("a read that waited: %q", text)
		}
		conn.Deliver([]byte("the rest"))
		conn.End(io.EOF)
		conn.Deliver([]byte("too late"))
		if text := read(); text != "the rest" {
			t.Errorf("before the end: %q", text)
		}
		if text := read(); text != io.EOF.Error() {
			t.Errorf("at the end: %q", text)
		}
		if _, err := conn.Write([]byte("x")); err == nil {
			t.Error("a write to a connection that has ended succeeds")
		}
		if err := conn.Close(); err != nil || !sink.closed {
			t.Errorf("close: %v; carrier notified: %v", err, sink.closed)
		}
		if _, err := conn.Read(nil); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a read after Close: %v", err)
		}
	})
}

// A new deadline applies to a read that is already blocked.
func TestDeadlineOfBlockedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := bubble.NewConn(new(carrier))
		failed := make(chan error)
		go func() {
			_, err := conn.Read(make([]byte, 1))
			failed <- err
		}()
		synctest.Wait()
		began := time.Now()
		if err := conn.SetReadDeadline(began.Add(time.Second)); err != nil {
			t.Fatal(err)
		}
		err := <-failed
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		_ = conn.Close()
	})
}
