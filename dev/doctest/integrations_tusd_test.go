package doctest

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/tus/tusd/v2/pkg/filestore"
	"github.com/tus/tusd/v2/pkg/handler"
	"golang.org/x/exp/slog"

	"github.com/warlock-go/warlock"
)

// newUpload returns a store with the upload "42", which expects 7 bytes.
func newUpload(t *testing.T) filestore.FileStore {
	store := filestore.New(t.TempDir())
	_, err := store.NewUpload(t.Context(), handler.FileInfo{ID: "42", Size: 7})
	fatalIf(t, err)
	return store
}

// A tusServer is a tusd without a network.
type tusServer struct {
	scenario *scenario
	handler  http.Handler
	stop     context.CancelCauseFunc // cancels base
	base     context.Context
}

func newTusd(s *scenario, client *redis.Client, store filestore.FileStore) tusServer {
	composer := handler.NewStoreComposer()
	store.UseIn(composer)
	locks := warlock.NewKeyed(client, "lock:upload:", 6*time.Second)
	composer.UseLocker(uploadLocker{locks})
	logger := slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelError}))
	h, err := handler.NewHandler(handler.Config{StoreComposer: composer, Logger: logger})
	fatalIf(s.t, err)
	base, stop := context.WithCancelCause(s.t.Context())
	return tusServer{s, h, stop, base}
}

// send starts a request. The scenario records its status, with the error code or the offset.
func (server tusServer) send(method, id, offset string, body io.Reader) {
	ctx, cancel := context.WithCancel(server.base)
	request := httptest.NewRequestWithContext(ctx, method, "/"+url.PathEscape(id), body)
	request.Header.Set("Tus-Resumable", "1.0.0")
	request.Header.Set("Content-Type", "application/offset+octet-stream")
	request.Header.Set("Upload-Offset", offset)
	go func() {
		defer cancel()
		w := httptest.NewRecorder()
		server.handler.ServeHTTP(w, request)
		detail, _, _ := strings.Cut(w.Body.String(), ":")
		server.scenario.record("%s %d %s", method, w.Code, detail+w.Header().Get("Upload-Offset"))
	}()
	server.scenario.WaitIdle()
}

// stall starts a request that sends the first 3 bytes and then hangs.
func (server tusServer) stall() {
	body, data := io.Pipe()
	server.scenario.t.Cleanup(func() { _ = data.Close() })
	server.send("PATCH", "42", "0", body)
	_, err := io.WriteString(data, "inv")
	fatalIf(server.scenario.t, err)
	server.scenario.WaitIdle()
}

func TestTusd(t *testing.T) {
	runScenario(t, "an upload resumes at another server", func(t *testing.T, s *scenario) {
		store := newUpload(t)
		newTusd(s, s.Client(), store).stall()
		second := newTusd(s, s.Client(), store)
		second.send("HEAD", "42", "", nil)
		s.at(3)
		second.send("PATCH", "42", "3", strings.NewReader("oice"))
		// The first server notices at its first renewal, which is always between 1.5 s and 2 s.
		s.expect("1s PATCH 400 ERR_UPLOAD_INTERRUPTED", "1s HEAD 200 3", "3s PATCH 204 7")
		s.expectFree("lock:upload:42")
	})
	runScenario(t, "an upload resumes at the same server", func(t *testing.T, s *scenario) {
		server := newTusd(s, s.Client(), newUpload(t))
		server.stall()
		server.send("HEAD", "42", "", nil)
		s.expect("0s PATCH 400 ERR_UPLOAD_INTERRUPTED", "0s HEAD 200 3")
	})
	runScenario(t, "the lease is lost", func(t *testing.T, s *scenario) {
		store := newUpload(t)
		newTusd(s, s.partitioned(), store).stall()
		newTusd(s, s.Client(), store).send("HEAD", "42", "", nil)
		s.at(30)
		s.expect("5s PATCH 400 ERR_UPLOAD_INTERRUPTED", "6s HEAD 200 3")
		// The loss makes tusd unlock at once, so either the lease or the unlock logs it.
		s.expectLog("lease lost: it expired before a renewal succeeded")
	})
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		server := newTusd(s, s.Client(), newUpload(t))
		server.stall()
		server.stop(handler.ErrServerShutdown)
		s.at(0)
		s.expect("0s PATCH 503 ERR_SERVER_SHUTDOWN")
		s.expectFree("lock:upload:42")
	})
}

func TestTusdErrors(t *testing.T) {
	runScenario(t, "Redis is down", func(t *testing.T, s *scenario) {
		s.Link.Down()
		newTusd(s, s.Client(), newUpload(t)).send("GET", "42", "", nil)
		s.at(30)
		s.expect("20s GET 500 ERR_LOCK_TIMEOUT")
	})
	runScenario(t, "wrong password", func(t *testing.T, s *scenario) {
		s.Link.SetError("WRONGPASS invalid username-password pair")
		newTusd(s, s.Client(), newUpload(t)).send("GET", "42", "", nil)
		s.at(30)
		s.expect("0s GET 500 ERR_INTERNAL_SERVER_ERROR")
		s.expectLog("WRONGPASS")
	})
	runScenario(t, "a failed unlock is logged", func(t *testing.T, s *scenario) {
		server := newTusd(s, s.partitioned(), newUpload(t))
		server.stall()
		s.at(1)
		server.stop(handler.ErrServerShutdown)
		s.at(30)
		s.expectLog("warlock: release failed op=Unlock ")
	})
	runScenario(t, "an ID that cannot be a key", func(t *testing.T, s *scenario) {
		server := newTusd(s, s.Client(), newUpload(t))
		for _, id := range []string{"{a}:warlock:fence", strings.Repeat("x", 128<<10)} {
			for _, method := range []string{"GET", "PATCH", "DELETE"} {
				server.send(method, id, "0", nil)
				s.expect("0s " + method + " 404 ERR_UPLOAD_NOT_FOUND")
			}
		}
		s.expectLog()
	})
}
