package l7

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing"
)

func countBody(w http.ResponseWriter, r *http.Request) {
	if n, err := io.Copy(io.Discard, r.Body); err == nil {
		fmt.Fprint(w, n)
	}
}

// trickle is a body of left bytes with a pause before each.
type trickle struct {
	left  int
	pause time.Duration
}

func (s *trickle) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	<-time.After(s.pause)
	s.left--
	return copy(p, "x"), nil
}

func TestGatewayAppliesTheLowestBodyLimit(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		rule := b.rule(countBody,
			routing.Filter{Transfer: &routing.Transfer{MaxBody: 100_000}},
			routing.Filter{Transfer: &routing.Transfer{MaxBody: 200_000}})
		rule.MaxBody = 300_000
		b.route(routing.KindHTTPRoute, "web", rule)
		for size, response := range map[int]string{100_000: "200|100000", 100_001: "413|body too large\n"} {
			body := strings.Repeat("a", size)
			want(t, "with a length", b.summary(b.start("POST /", strings.NewReader(body))), response)
			want(t, "without", b.summary(b.start("POST /", io.MultiReader(strings.NewReader(body)))), response)
		}
	})
}

func TestGatewayCutsASlowUpload(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		rate := routing.Transfer{MinRate: 1000, Grace: 100 * time.Millisecond}
		rule := b.rule(countBody, routing.Filter{Transfer: &rate},
			routing.Filter{Transfer: &routing.Transfer{MaxBody: 1e6}})
		patient := under("/patient", rule.Backends[0], routing.Filter{Transfer: &routing.Transfer{MinRate: 1000}})
		b.route(routing.KindHTTPRoute, "web", rule, patient)
		want(t, "slow", b.summary(b.start("POST /", &trickle{1000, 20 * time.Millisecond})), "408|body timeout\n")
		body := &trickle{2, 150 * time.Millisecond}
		want(t, "within the default grace period", b.summary(b.start("POST /patient", body)), "200|2")
	})
}

func TestGatewayCutsASlowReader(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		released := make(chan struct{})
		b.serve(func(w http.ResponseWriter, _ *http.Request) {
			defer close(released)
			for part := make([]byte, 64<<10); ; {
				if _, err := w.Write(part); err != nil {
					return
				}
			}
		}, routing.Filter{Transfer: &routing.Transfer{MinRate: 1 << 30, Grace: 100 * time.Millisecond}})
		r := b.start("GET /", nil)
		select {
		case <-released:
		case <-time.After(30 * time.Second): // half the limit on stalls
			t.Fatal("the backend is still held")
		}
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the response looks complete")
		}
	})
}

func TestGatewayMinimumRateIgnoresASlowBackend(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		const grace = time.Second
		b.serve(func(w http.ResponseWriter, _ *http.Request) {
			for range 2 {
				<-time.After(grace * 3 / 2)
				io.WriteString(w, "event ")
				w.(http.Flusher).Flush()
			}
		}, routing.Filter{Transfer: &routing.Transfer{MinRate: 1 << 20, Grace: grace}})
		want(t, "response", b.summary(b.start("GET /", nil)), "200|event event ")
	})
}

func TestGatewayHeaderTimeout(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		const timeout = 300 * time.Millisecond
		var attempts atomic.Int32
		rule := b.rule(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if r.URL.Path == "/never" || (r.URL.Path == "/second" && attempts.Add(1) == 1) {
				<-r.Context().Done()
				return
			}
			w.(http.Flusher).Flush()
			if r.URL.Path == "/pause" {
				<-time.After(2 * timeout)
			}
			w.Write(body)
		})
		rule.HeaderTimeout = timeout
		rule.IdleTimeout = time.Hour
		b.route(routing.KindHTTPRoute, "web", rule)
		want(t, "no response", b.summary(b.start("POST /never", nil)), "504|timeout\n")

		rule.Retry = &routing.Retry{Attempts: 100}
		b.route(routing.KindHTTPRoute, "web", rule)
		want(t, "retried", b.summary(b.start("POST /second", strings.NewReader("body"))), "200|body")
		want(t, "a pause in the response", b.summary(b.start("POST /pause", strings.NewReader("body"))), "200|body")

		attempts.Store(0)
		rule.Retry = &routing.Retry{Attempts: 100, OnlyIdempotent: true}
		b.route(routing.KindHTTPRoute, "web", rule)
		want(t, "not repeated", b.summary(b.start("POST /second", strings.NewReader("body"))), "504|timeout\n")
	})
}

func TestGatewayTimeoutsThatStartAfterTheUpload(t *testing.T) {
	const timeout, pause = 10 * time.Millisecond, 200 * time.Millisecond
	allVersions(t, func(t *testing.T, b *bodyBed) {
		rule := b.rule(func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})

		for name, limits := range map[string][2]time.Duration{"header": {timeout, 0}, "response": {0, timeout}} {
			rule.HeaderTimeout = limits[0]
			rule.ResponseTimeout = limits[1]
			b.route(routing.KindHTTPRoute, "web", rule)

			began := time.Now()
			want(t, name+" timeout", b.summary(b.start("POST /", &trickle{3, pause})), "504|timeout\n")
			want(t, name+" timeout after the upload", time.Since(began) > 3*pause, true)
		}
	})
}

// curl 7.88 loses a response that arrives together with RST_STREAM.
func TestCurlGetsEarlyResponsesToHTTP2Uploads(t *testing.T) {
	testenv.Tools(t, "curl")
	t.Parallel()
	e := newEdge(t, nil)
	e.listen(https("web", "", e.certificate("a", "a.test")))
	backend := e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		io.WriteString(w, "early\n")
		if strings.HasSuffix(r.URL.Path, "/unsized") {
			w.(http.Flusher).Flush()
		}
	}, nil)
	h2 := backend
	h2.HTTP2 = true
	e.route(routing.KindHTTPRoute, "web", under("/", backend), under("/h2", h2),
		under("/limited", backend, routing.Filter{Transfer: &routing.Transfer{MaxBody: 1 << 20}}))
	upload := filepath.Join(t.TempDir(), "upload")
	if os.WriteFile(upload, nil, 0o600) != nil || os.Truncate(upload, 200<<20) != nil {
		t.Fatal("cannot create a sparse file")
	}
	for path, response := range map[string]string{
		"/limited": "body too large\n413 2", "/sized": "early\n403 2", "/unsized": "early\n403 2",
		"/h2/sized": "early\n403 2", "/h2/unsized": "early\n403 2",
	} {
		out, err := exec.CommandContext(t.Context(), "curl", "-q", "-sSk", "--http2", "--noproxy", "*", "-m", "60",
			"--connect-to", "::"+e.address, "-T", upload, "-w", "%{http_code} %{http_version}", "https://a.test"+path,
		).CombinedOutput()
		if string(out) != response || err != nil {
			t.Errorf("%s: got %q and %v, want %q", path, out, err, response)
		}
	}
}
