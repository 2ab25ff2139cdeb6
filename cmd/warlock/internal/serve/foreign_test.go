package serve

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestRoutesRefuseKeysOutsideThePattern(t *testing.T) {
	for _, c := range []struct{ pattern, inside, outside string }{
		{"lock:invoice:*", "lock:invoice:a/*[", "session:alice"},
		{"deploy", "deploy", "deploy:api"},
		{`a\[1\]`, "a[1]", "a1"},
	} {
		inSite(t, Options{Pattern: c.pattern, AllowBreak: true}, func(
			t *testing.T, on *redistest.Server, s *site,
		) {
			statuses := func(key string, want int) {
				t.Helper()
				for _, resp := range []*http.Response{
					s.do("GET", "/lock?key="+ref(key), ""),
					s.do("GET", "/events?key="+ref(key), ""),
					s.do("POST", "/break", s.breakForm(key, "data"),
						header(csrfHeader, s.secret.csrfToken())),
				} {
					if resp.StatusCode != want {
						t.Errorf("%s: %s of %q: %s", c.pattern, resp.Request.URL, key, resp.Status)
					}
				}
			}
			on.Do("SET", c.outside, "data", "PX", ttl.Milliseconds())
			statuses(c.outside, http.StatusForbidden)
			statuses("", http.StatusBadRequest)
			if n := s.Client.PoolStats().TotalConns; n != 0 || on.Get(c.outside) != "data" {
				t.Errorf("%d connections to Redis, which has %q", n, on.Get(c.outside))
			}
			statuses(c.inside, http.StatusOK)
		})
	}
}

func TestForeignValuesStayOnTheServer(t *testing.T) {
	const uuid = "018f3c2a-77aa-4bcd-8def-0123456789ab"
	for name, command := range map[string][]any{
		"a lock":        {"SET", "k", "hidden", "PX", 60_000},
		"a session":     {"SET", "k", `{"name":"hidden"}`, "PX", 60_000},
		"no expiry":     {"SET", "k", "hidden"},
		"like an owner": {"SET", "k", uuid + `:1/{"name":"hidden"}`, "PX", 60_000},
	} {
		inSite(t, Options{Pattern: "k", AllowBreak: true}, func(
			t *testing.T, on *redistest.Server, s *site,
		) {
			on.Do(command...)
			list, lock := s.firstNews(""), s.firstNews("?key=k")
			var view lockView
			if err := json.Unmarshal([]byte(lock), &view); err != nil {
				t.Fatal(err)
			}
			result := s.postBreak("key=k&holder=" + view.Holders[0].Ref)
			all := list + lock + string(encode(result)) + s.log.String()
			if strings.Contains(all, "hidden") || !strings.Contains(list, `"holders":1`) ||
				len(result.Freed) != 1 || on.Get("k") != "" {
				t.Errorf("%s: %s", name, all)
			}
		})
	}
}

func TestForeignReadersAndWaitersStayOnTheServer(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		permits(t, on, "k", 1, "web-1/1", "web-2/2")
		on.Do("ZADD", "warlock:{k}:readers", time.Now().Add(time.Hour).UnixMilli(), "hidden")
		waiter := on.Admin.ZRange(t.Context(), "warlock:{k}:queue", 0, 0).Val()[0]
		record := on.Do("HGET", "warlock:{k}:waiters", waiter).(string)
		fields := strings.Fields(record)
		fields[4] = "0" // not subscribed
		on.Do("HSET", "warlock:{k}:waiters", "hidden", strings.Join(fields, " "))
		on.Do("ZADD", "warlock:{k}:queue", 1, "hidden")
		list, lock := s.firstNews(""), s.firstNews("?key=k")
		if strings.Contains(list+lock, "hidden") || strings.Count(lock, "(another program)") != 2 {
			t.Errorf("the list is %s and the lock %s", list, lock)
		}
	})
}

func TestGarbledReplyIsNotQuoted(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		redistest.ChangeScripts(s.Client, func(source string) string {
			return strings.Replace(source, "return {mode,", "return {'hidden',", 1)
		})
		lock := s.firstNews("?key=k")
		if strings.Contains(lock, "hidden") || !strings.Contains(lock, "unexpected reply") {
			t.Errorf("the lock is %s", lock)
		}
	})
}
