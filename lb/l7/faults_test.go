package l7

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// faultCase is what a backend does to a request, and what must follow. A second backend
// works, so a retry shows as a success.
type faultCase struct {
	name    string
	backend http.HandlerFunc // nil refuses connections
	method  string
	options func(*lb.L7Options)
	// leave makes the client give up once the backend has the request, and stall makes it
	// send only a part of its body.
	leave, stall bool
	// spareDead puts the second backend on a dead node.
	spareDead bool
	// served is how many requests the backend serves first, each in a single write.
	served uint64

	status int // 0 if the client gets no complete response
	// blamed means that the request counts against the backend.
	blamed bool
}

func respondWith(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
}

func hang(_ http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func hangAfterHeaders(w http.ResponseWriter, r *http.Request) {
	http.NewResponseController(w).Flush()
	hang(w, r)
}

func abort(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// afterData sends the start of a body, and then continues with another handler.
func afterData(then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "Grpc-Status")
		io.WriteString(w, "data")
		http.NewResponseController(w).Flush()
		then(w, r)
	}
}

func withGRPCStatus(status string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Grpc-Status", status) }
}

func faultCases(ignored <-chan struct{}) []faultCase {
	const get, post, limit = http.MethodGet, http.MethodPost, 200 * time.Millisecond
	try := func(o *lb.L7Options) { o.TryTimeout = limit }
	return []faultCase{
		{name: "200", backend: respondWith(200), method: post, status: 200},
		{name: "404", backend: respondWith(404), method: get, status: 404},
		{name: "429", backend: respondWith(429), method: get, status: 429},
		{name: "500", backend: respondWith(500), method: get, status: 500, blamed: true},
		{name: "503 to a GET", backend: respondWith(503), method: get, status: 200, blamed: true},
		{name: "503 to a POST", backend: respondWith(503), method: post, status: 503, blamed: true},
		{name: "503 beside a dead node", backend: respondWith(503), method: get, spareDead: true, status: 503, blamed: true},
		{name: "INTERNAL in the headers", backend: withGRPCStatus("13"), method: post, status: 200, blamed: true},
		{name: "INTERNAL after data", backend: afterData(withGRPCStatus("13")), method: post, status: 200, blamed: true},
		{name: "NOT_FOUND after data", backend: afterData(withGRPCStatus("5")), method: post, status: 200},
		{name: "refused", method: post, status: 200, blamed: true},
		{name: "aborted GET", backend: abort, method: get, status: 200, blamed: true},
		{name: "aborted POST", backend: abort, method: post, status: 502, blamed: true},
		{name: "aborted after data", backend: afterData(abort), method: get, blamed: true},
		{name: "try timeout of a GET", backend: hang, method: get, options: try, status: 200, blamed: true},
		{name: "try timeout of a POST", backend: hang, method: post, options: try, status: 504, blamed: true},
		{
			name: "timeout", backend: hang, method: get, options: func(o *lb.L7Options) { o.Timeout = limit },
			status: 504, blamed: true,
		},
		{
			name: "timeout of a stream", backend: afterData(hang), method: get,
			options: func(o *lb.L7Options) { o.Timeout = 2 * limit },
		},
		{
			name: "timeout of a sized body", method: get, options: func(o *lb.L7Options) { o.Timeout = 2 * limit },
			backend: func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Length", "10")
				io.WriteString(w, "data")
				http.NewResponseController(w).Flush()
				hang(w, r)
			},
			blamed: true,
		},
		{name: "client leaves a hang", backend: hang, method: post, leave: true, blamed: true},
		{
			name: "client leaves a hang that ignores it", method: post, leave: true, blamed: true,
			backend: func(http.ResponseWriter, *http.Request) { <-ignored },
		},
		{name: "client leaves a quiet watch", backend: hangAfterHeaders, method: get, leave: true},
		{
			name: "client leaves a hang after the headers", backend: hangAfterHeaders, method: get, leave: true,
			served: 5, blamed: true,
		},
		{name: "client stalls", backend: hang, method: post, stall: true, status: 408},
	}
}

// TestFaultsMeanTheSameForAllProtocols sends each fault through both engines, to both
// kinds of backend.
func TestFaultsMeanTheSameForAllProtocols(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		for _, app := range []lb.AppProtocol{lb.AppHTTP1, lb.AppHTTP2} {
			for i, c := range faultCases(nil) {
				t.Run(fmt.Sprintf("%s, HTTP2 client %t, %s backend", c.name, http2, app), func(t *testing.T) {
					t.Parallel()
					faultCases(t.Context().Done())[i].run(t, http2, app)
				})
			}
		}
	}
}

func (c faultCase) run(t *testing.T, http2 bool, app lb.AppProtocol) {
	var leave atomic.Pointer[context.CancelFunc]
	faulty := netip.MustParseAddrPort("127.0.0.1:1")
	if c.backend != nil {
		faulty = serverFor(t, app, func(w http.ResponseWriter, r *http.Request) {
			if r.ProtoMajor == 1 {
				w.Header().Set("Connection", "close") // A reused connection's loss is another fault.
			}
			if leave.Load() == nil {
				io.WriteString(w, "data")
				return
			}

			if c.leave {
				time.AfterFunc(600*time.Millisecond, *leave.Load()) // An earlier FIN may be a half-close.
			}
			c.backend(w, r)
		})
	}
	spare := serverFor(t, app, respondWith(200))

	p, at := serveWith(t, defaultEngines, app, func(cfg *Config) {
		if c.stall {
			cfg.Limits.StallTimeout = 200 * time.Millisecond
		}
	})
	first := c.declare(p, app, faulty, spare)

	for range c.served {
		c.send(t.Context(), t, clientOf(t, at, http2, nil))
	}

	// Three failures in a row make a backend failing, and are too few to move requests.
	for i := range 3 {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		leave.Store(&cancel)

		if status := c.send(ctx, t, clientOf(t, at, http2, nil)); status != c.status {
			t.Fatalf("request %d: status %d, want %d", i, status, c.status)
		}
	}

	testenv.Eventually(t, "the attempts have been judged", func() bool {
		return first.Health().Failing || (!c.blamed && first.InFlight() == 0)
	})
	if requests, _ := first.Counts(); first.Health().Failing != c.blamed || requests != c.served+3 {
		t.Errorf("%d attempts, and %+v; want blamed=%t", requests, first.Health(), c.blamed)
	}
}

// declare makes faulty the first choice, and returns its endpoint.
func (c faultCase) declare(p *running, app lb.AppProtocol, faulty, spare netip.AddrPort) *balance.Endpoint {
	options := lb.DefaultL7Options()
	options.Failover = []string{"east", "west"}
	if c.options != nil {
		c.options(&options)
	}
	target := func(at netip.AddrPort, cluster string, dead bool) state.Update {
		return state.Update{Target: &lb.Target{
			Port: webKey, Address: at.Addr(), Number: at.Port(), Cluster: cluster,
			Quarantined: dead, NodeDown: dead,
		}}
	}
	p.feed.apply([]state.Update{
		{Route: &lb.Route{Port: webKey, App: app, Options: options}},
		target(faulty, "east", false), target(spare, "west", c.spareDead),
	})

	for _, e := range p.table.Ports()[0].Endpoints() {
		if e.Address() == faulty {
			return e
		}
	}
	return nil
}

func (c faultCase) send(ctx context.Context, t *testing.T, client http.RoundTripper) (status int) {
	var body io.Reader
	switch {
	case c.stall:
		near, far := net.Pipe()
		defer near.Close()
		go io.WriteString(near, "a part")
		body = far
	case c.method == http.MethodPost && !c.leave: // The end of a body may race with the cancellation.
		body = strings.NewReader("body")
	}
	request, err := http.NewRequestWithContext(ctx, c.method, "http://web/", body)
	if err != nil {
		t.Fatal(err)
	}

	response, err := client.RoundTrip(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return 0
	}
	return response.StatusCode
}
