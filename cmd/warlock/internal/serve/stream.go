package serve

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"
)

const (
	maxStreams   = 64               // concurrent event streams
	heartbeat    = 10 * time.Second // pages reconnect if a stream stays silent
	writeTimeout = 10 * time.Second // a stream is dropped if a write takes longer
)

// hello is the first message of a stream.
type hello struct {
	Break   bool   `json:"break"`             // whether breaking locks is allowed
	Forgery string `json:"forgery,omitempty"` // CSRF token, if Break is set
	Redis   string `json:"redis"`             // server and database
	Pattern string `json:"pattern,omitempty"` // key pattern of the list
}

// stream sends events about the list, or about the lock in the query, until the client
// disconnects.
func (s *Server) stream(w http.ResponseWriter, r *http.Request) {
	if !s.sameOrigin(r) {
		http.Error(w, "cross-site request rejected", http.StatusForbidden)
		return
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		http.Error(w, "the address is malformed: "+err.Error(), http.StatusBadRequest)
		return
	}
	key, run := query.Get("key"), s.watchList
	if query.Has("key") {
		if status, problem := s.checkKey(key); problem != "" {
			http.Error(w, problem, status)
			return
		}
		run = func(ctx context.Context, show func([]byte)) { s.watchLock(ctx, key, show) }
	}
	sub, err := s.hub.subscribe(key, run) // the list has the empty name
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer s.hub.unsubscribe(sub)
	s.forward(r.Context(), newEventWriter(w), sub)
}

// forward forwards sub's messages, plus heartbeats, until a write fails, ctx is
// done or the server stops.
func (s *Server) forward(ctx context.Context, to *eventWriter, sub *subscriber) {
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	greeting := hello{Break: s.AllowBreak, Redis: s.Redis}
	if s.Pattern != "" {
		greeting.Pattern = text(s.Pattern)
	}
	if s.AllowBreak {
		greeting.Forgery = s.secret.csrfToken()
	}
	err := to.send("hello", encode(greeting))
	for err == nil {
		select {
		case <-ctx.Done():
			return
		case <-s.hub.ctx.Done():
			return
		case message := <-sub.messages:
			err = to.send("news", message)
		case <-beat.C:
			err = to.write(": still here\n\n")
		}
	}
}

// eventWriter writes server-sent events.
type eventWriter struct {
	w       http.ResponseWriter
	control *http.ResponseController
}

// newEventWriter starts the response. A stream must outlive the server's timeouts.
func newEventWriter(w http.ResponseWriter) *eventWriter {
	e := &eventWriter{w, http.NewResponseController(w)}
	_ = e.control.SetReadDeadline(time.Time{}) // fails only if unsupported
	w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
	w.Header().Set("X-Accel-Buffering", "no") // stop nginx from buffering events
	return e
}

// send writes one event. The data must not contain a newline.
func (e *eventWriter) send(event string, data []byte) error {
	return e.write("event: " + event + "\ndata: " + string(data) + "\n\n")
}

func (e *eventWriter) write(text string) error {
	_ = e.control.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if unsupported
	if _, err := e.w.Write([]byte(text)); err != nil {
		return err
	}
	return e.control.Flush()
}

// encode returns v as single-line JSON.
func encode(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // cannot happen with this package's types
	}
	return text
}
