package bridge_test

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

func TestUnavailableIsRetriedOnlyOnRequest(t *testing.T) {
	for _, tc := range []struct {
		optIn      bool
		pushback   string
		executions int32
		atLeast    time.Duration
	}{{false, "", 1, 0}, {true, "", 3, 0}, {true, "-1", 1, 0}, {true, "50", 3, 100 * time.Millisecond}} {
		for _, http2 := range []bool{false, true} {
			var executions atomic.Int32
			h := func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body) // HTTP/2 to HTTP/2 retries only complete requests.
				executions.Add(1)
				w.Header().Set("Grpc-Status", "14")
				if tc.pushback != "" {
					w.Header().Set(exchange.PushbackHeader, tc.pushback)
				}
			}
			p := start(t, lb.AppHTTP2, func(s *setup) { s.options.RetryUnavailable = tc.optIn }, serve(t, true, h),
				serve(t, true, h), serve(t, true, h))
			began := time.Now()
			response, _ := p.do(p.client(http2), "POST", "/s/m", strings.NewReader("m"), "Content-Type",
				"application/grpc")
			if n, took := executions.Load(), time.Since(began); n != tc.executions || took < tc.atLeast ||
				response.Header.Get("Grpc-Status") != "14" {
				t.Errorf("%+v: %d executions in %v, %v", tc, n, took, response.Header)
			}
		}
	}
}

// One connection carries many open streams, and survives their cancellation.
func TestManyStreamsAndCancellations(t *testing.T) {
	p := start(t, lb.AppHTTP1, func(s *setup) { s.limits.Streams = 0 },
		serve(t, false, func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}))
	// A pool would hide a lost connection, and sometimes dials one that it does not use.
	c := p.client(true)
	conn, err := c.Transport.(*http.Transport).NewClientConn(t.Context(), "http", p.address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c.Transport = conn
	for range 3 {
		var open []*http.Response
		for range 300 {
			response, err := c.Get("http://" + p.address)
			if err != nil || response.StatusCode != http.StatusOK {
				t.Fatal(response, err)
			}
			open = append(open, response)
		}
		for _, response := range open {
			response.Body.Close()
		}
	}
}
