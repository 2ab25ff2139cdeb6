package docs_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/tus/tusd/v2/pkg/filestore"
	"github.com/tus/tusd/v2/pkg/handler"
	"golang.org/x/exp/slog"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// startTusd starts a server for the uploads in a folder, and returns its URL.
func startTusd(t *testing.T, client redis.UniversalClient, folder string) string {
	t.Helper()
	composer := handler.NewStoreComposer()
	filestore.New(folder).UseIn(composer)
	locks := warlock.NewKeyed(client, "upload:", 6*time.Second)
	composer.UseLocker(uploadLocker{locks})
	h, err := handler.NewHandler(handler.Config{
		StoreComposer: composer, BasePath: "/files/", AcquireLockTimeout: redistest.Patience,
		Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
	})
	fatalIf(t, err)
	server := httptest.NewServer(http.StripPrefix("/files/", h))
	t.Cleanup(server.Close)
	return server.URL
}

// tus sends a request of the protocol, and returns the answer without its body.
func tus(t *testing.T, method, url, header, value string, body io.Reader) *http.Response {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, body)
	fatalIf(t, err)
	request.Header.Set("Tus-Resumable", "1.0.0")
	request.Header.Set("Content-Type", "application/offset+octet-stream")
	request.Header.Set(header, value)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Error(err)
		return new(http.Response)
	}
	_ = response.Body.Close()
	return response
}

// An upload hangs at one server. It goes on at another one, as the first one lets go.
func TestTusdHandsAnUploadOver(t *testing.T) {
	s, folder := redistest.Start(t), t.TempDir()
	first, second := startTusd(t, s.Client(), folder), startTusd(t, s.Client(), folder)
	created := tus(t, "POST", first+"/files/", "Upload-Length", "7", nil)
	_, path, _ := strings.Cut(created.Header.Get("Location"), "/files/")
	path = "/files/" + path

	body, data := io.Pipe()
	defer data.Close()
	hangs := make(chan int)
	go func() { hangs <- tus(t, "PATCH", first+path, "Upload-Offset", "0", body).StatusCode }()
	_, err := io.WriteString(data, "inv")
	fatalIf(t, err)
	redistest.Eventually(t, func() bool {
		locks, err := s.Admin.Keys(t.Context(), "upload:*").Result()
		return err == nil && len(locks) > 0
	}, "the first server has the lock")

	offset := tus(t, "HEAD", second+path, "Tus-Resumable", "1.0.0", nil).Header.Get("Upload-Offset")
	if status := receive(t, hangs, "the first request ends"); status < 400 {
		t.Errorf("the first request ends with %d", status)
	}
	rest := map[string]string{"0": "invoice", "3": "oice"}[offset]
	end := tus(t, "PATCH", second+path, "Upload-Offset", offset, strings.NewReader(rest))
	if end.StatusCode != http.StatusNoContent {
		t.Errorf("from offset %q the upload ends with %s", offset, end.Status)
	}
}

// A holder that does not let go keeps the upload. One that has lost its lease is told.
func TestTusdLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		lock := func() handler.Lock {
			l, err := uploadLocker{warlock.NewKeyed(s.Client(), "upload:", time.Second)}.NewLock("42")
			fatalIf(t, err)
			return l
		}
		told := make(chan bool, 1)
		holder := lock()
		fatalIf(t, holder.Lock(t.Context(), func() { told <- true }))
		short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if err := lock().Lock(short, func() {}); !errors.Is(err, handler.ErrLockTimeout) {
			t.Errorf("the second request gets %v", err)
		}
		s.Do("DEL", "upload:42")
		receive(t, told, "the holder learns that its lease is lost")
		if err := holder.Unlock(); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Unlock: %v", err)
		}
	})
}
