package routed

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/port"
	"causeway/lb/l7/exchange"
)

// failing is echo, except that it fails the first n requests for each path. With
// status 0 it drops them, and with -1 it never responds.
func failing(n int32, status int) http.HandlerFunc {
	var counts sync.Map
	return func(w http.ResponseWriter, r *http.Request) {
		count, _ := counts.LoadOrStore(r.URL.Path, new(atomic.Int32))
		switch {
		case count.(*atomic.Int32).Add(1) > n:
			echo(w, r)
		case status == 0:
			panic(http.ErrAbortHandler)
		case status < 0:
			io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		default:
			w.WriteHeader(status)
		}
	}
}

const short = 20 * time.Millisecond

func TestRetryRules(t *testing.T) {
	for _, test := range []struct {
		name     string
		backend  func() http.HandlerFunc
		rule     exchange.RetryRule
		attempt  time.Duration
		want     string
		attempts int // 0: any
	}{
		{"a listed code", func() http.HandlerFunc { return failing(2, 500) }, exchange.RetryRule{Attempts: 2, Codes: []int{500}, Backoff: short}, 0, "200 body", 3},
		{"too few attempts", func() http.HandlerFunc { return failing(3, 500) }, exchange.RetryRule{Attempts: 2, Codes: []int{500}}, 0, "500 ", 3},
		{"another code", func() http.HandlerFunc { return failing(1, 503) }, exchange.RetryRule{Attempts: 2, Codes: []int{500}}, 0, "503 ", 1},
		{"a dropped request", func() http.HandlerFunc { return failing(2, 0) }, exchange.RetryRule{Attempts: 2}, 0, "200 body", 3},
		{"a timeout", func() http.HandlerFunc { return failing(1, -1) }, exchange.RetryRule{Attempts: 100}, 10 * short, "200 body", 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			forPairs(t, func(p pair) bool {
				return !p.client.tls && (test.attempt == 0 ||
					!p.backend.tls)
			}, func(r *rig) {
				r.addBackend(test.backend())
				r.limit(exchange.RouteLimits{Retry: &test.rule, AttemptTimeout: &test.attempt})
				r.equal("response", r.do(r.request("POST", "/", strings.NewReader("body"))), test.want)
				record := r.record()
				if (test.attempts > 0 && record.Retries+1 != test.attempts) ||
					record.Took < time.Duration(record.Retries)*test.rule.Backoff {
					r.Errorf("%d attempts in %v", record.Retries+1, record.Took)
				}
			})
		})
	}
}

func TestRuleRepeatsOnlyIdempotentRequests(t *testing.T) {
	large := strings.Repeat("x", 48<<10) // It arrives after the headers.
	for _, test := range []struct {
		name, method, body string
		failure            int
		attempt            time.Duration
		retried            bool
	}{
		{"a dropped POST", "POST", "body", 0, 0, false},
		{"a dropped PUT", "PUT", "body", 0, 0, true},
		{"a POST that times out", "POST", "body", -1, 10 * short, false},
		{"a PUT that times out", "PUT", "body", -1, 10 * short, true},
		{"a POST with a listed code", "POST", "body", 500, 0, true},
		{"a large POST with a listed code", "POST", large, 500, 0, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			forPairs(t, func(p pair) bool { return !p.client.tls && !p.backend.tls }, func(r *rig) {
				var executed atomic.Int32
				fail := failing(1, test.failure)
				r.addBackend(func(w http.ResponseWriter, request *http.Request) {
					body, _ := io.ReadAll(request.Body)
					request.Body = io.NopCloser(bytes.NewReader(body))
					executed.Add(1)
					fail(w, request)
				})
				rule := exchange.RetryRule{Attempts: 100, Codes: []int{500}, OnlyIdempotent: true}
				r.limit(exchange.RouteLimits{Retry: &rule, AttemptTimeout: &test.attempt})

				status := r.do(r.request(test.method, "/", strings.NewReader(test.body))).StatusCode
				if n := executed.Load(); (status == http.StatusOK) != test.retried || (n > 1) != test.retried {
					r.Errorf("status %d after %d executions", status, n)
				}
			})
		})
	}
}

func TestPOSTIsNotRetriedWithoutARule(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls }, func(r *rig) {
		drop := failing(1, 0)
		r.addBackend(drop)
		r.addBackend(drop)
		r.equal("POST", r.do(r.request("POST", "/post", strings.NewReader("body"))).StatusCode, "502")
		if !r.client.http2 || !r.backend.http2 { // There a reset stream is passed on.
			r.equal("GET", r.get("/get"), "200 ")
		}
	})
}

func TestUnreachableBackend(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls }, func(r *rig) {
		r.addTarget(web, port.Reserve(r))
		r.equal("without retries", r.get("/"), "503 connect failed\n")
		before := r.dialed.Load()
		r.limit(exchange.RouteLimits{Retry: &exchange.RetryRule{Attempts: 3}})
		r.equal("response", r.get("/"), "503 connect failed\n")
		r.equal("attempts", r.dialed.Load()-before, "4")
		r.limit(exchange.RouteLimits{})
		r.addBackend(echo)
		for range 2 {
			r.equal("with another backend", r.do(r.request("POST", "/", strings.NewReader("body"))), "200 body")
		}
	})
}

func TestTimeouts(t *testing.T) {
	limit := short
	for name, limits := range map[string]exchange.RouteLimits{
		"request": {Timeout: &limit}, "attempt": {AttemptTimeout: &limit}, "idle": {IdleTimeout: limit},
	} {
		t.Run(name, func(t *testing.T) {
			forPairs(t, func(p pair) bool { return !p.backend.tls }, func(r *rig) {
				r.addBackend(func(w http.ResponseWriter, req *http.Request) {
					if req.URL.Path == "/begun" {
						w.(http.Flusher).Flush()
					}
					if req.URL.Path != "/" {
						<-req.Context().Done()
					}
				})
				r.equal("without a limit", r.get("/"), "200 ")
				r.limit(limits)
				r.equal("no response", r.get("/silent"), "504 timeout\n")
				r.equal("client connections", r.accepted.Load(), "1")
				// On a busy machine the headers may be late too.
				request := r.request("GET", "/begun", nil)
				if got, err := r.http.RoundTrip(request); err == nil && got.StatusCode != 504 {
					if _, err := io.ReadAll(got.Body); err == nil || request.Context().Err() != nil {
						r.Errorf("a stalled body ends with %v", err)
					}
				}
			})
		})
	}
}

func TestMaxBody(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.backend.tls }, func(r *rig) {
		var complete atomic.Int32
		r.addBackend(func(w http.ResponseWriter, req *http.Request) {
			if _, err := io.Copy(io.Discard, req.Body); err == nil {
				complete.Add(1)
			}
		})
		for _, limit := range []int{10, 100_000} {
			r.limit(exchange.RouteLimits{MaxBody: int64(limit)})
			for size, want := range map[int]string{limit: "200 ", limit + 1: "413 body too large\n"} {
				body := strings.Repeat("x", size)
				r.equal("with a length", r.do(r.request("POST", "/", strings.NewReader(body))), want)
				r.equal("without", r.do(r.request("POST", "/", unsized(strings.NewReader(body)))), want)
			}
		}
		r.equal("complete requests at the backend", complete.Load(), "4")
	})
}
