package l7

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
)

// departure is a response that its client leaves.
type departure struct {
	name    string
	backend http.HandlerFunc
	// deaf keeps the client's departure from the backend.
	deaf bool
	// served is how many other paths the backend serves first.
	served int
	// patience is how long the clients stay once the backend has their requests. It begins
	// only when they have the headers, unless headless says that there are none.
	patience time.Duration
	headless bool
	// flows means that the backend keeps sending.
	flows bool
	// unread makes the client leave the body alone. grpc is the call's grpc-timeout, or
	// "none". gRPC needs HTTP/2 on both sides.
	unread bool
	grpc   string

	failure bool
}

func sized(length int, then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(length))
		io.WriteString(w, "data")
		http.NewResponseController(w).Flush()
		then(w, r)
	}
}

// keepSending writes parts of a size, with a pause after each.
func keepSending(size int, pause time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for part := make([]byte, size); r.Context().Err() == nil; wait.Sleep(r.Context(), pause) {
			if _, err := w.Write(part); err != nil {
				return
			}
			http.NewResponseController(w).Flush()
		}
	}
}

// TestWhichDeparturesAreFailures checks that the balancer and the statistics agree.
func TestWhichDeparturesAreFailures(t *testing.T) {
	const short, long, huge = 2 * time.Second, 3500 * time.Millisecond, 1 << 40
	halfAMessage := func(w http.ResponseWriter, r *http.Request) {
		w.Write([]byte{0, 0, 0, 0, 9, 1})
		hangAfterHeaders(w, r)
	}

	// The cases only wait, so all run at once.
	var running sync.WaitGroup
	defer running.Wait()
	for _, d := range []departure{
		{name: "stalled sized body", backend: sized(4000, hang), patience: short, failure: true},
		{name: "stalled sized body that ignores it", backend: sized(4000, hang), deaf: true, patience: short, failure: true},
		{name: "stalled chunked body", backend: afterData(hang), served: 8, patience: long, failure: true},
		{name: "stalled gRPC message", backend: halfAMessage, grpc: "none", patience: short, failure: true},
		{name: "hang after the headers", backend: hangAfterHeaders, served: 8, patience: long, failure: true},
		{name: "hang", backend: hang, headless: true, served: 8, patience: long, failure: true},
		{name: "long poll", backend: hang, headless: true, patience: long},
		{name: "quiet gRPC stream", backend: hang, headless: true, grpc: "none", served: 8, patience: short},
		{name: "quiet gRPC stream with a deadline", backend: hang, headless: true, grpc: "3500m", patience: time.Minute},
		{name: "watch after its snapshot", backend: afterData(hang), patience: short},
		{name: "download", backend: sized(huge, keepSending(10, 20*time.Millisecond)), flows: true, served: 8, patience: short},
		{name: "slow reader", backend: sized(huge, keepSending(1<<20, 0)), flows: true, served: 8, patience: short, unread: true},
	} {
		for _, http2 := range []bool{false, true} {
			for _, app := range []lb.AppProtocol{lb.AppHTTP1, lb.AppHTTP2} {
				if d.grpc != "" && (!http2 || app != lb.AppHTTP2) {
					continue
				}
				name := fmt.Sprintf("%s, HTTP2 client %t, %s backend", d.name, http2, app)
				running.Go(func() { t.Run(name, func(t *testing.T) { d.run(t, http2, app) }) })
			}
		}
	}
}

// leavers clients make a backend failing.
const leavers = 3

func (d departure) run(t *testing.T, http2 bool, app lb.AppProtocol) {
	failures, health := d.try(t, http2, app)

	// A machine that freezes just as the clients leave has really stalled the body. That
	// happens by chance, whereas a wrong judgment repeats.
	const repeats = 5
	for i := 0; d.flows && failures > 0 && i < repeats; i++ {
		t.Logf("%d failures in a body that should flow; repeating", failures)
		failures, health = d.try(t, http2, app)
	}

	if health.Failing != d.failure || (failures == leavers) != d.failure || failures%leavers != 0 {
		t.Errorf("%d failures, and %+v; want failure=%t", failures, health, d.failure)
	}
}

// try returns what the statistics and the balancer say once the clients have left.
func (d departure) try(t *testing.T, http2 bool, app lb.AppProtocol) (failures uint64, health balance.Health) {
	ctx, leave := context.WithCancel(t.Context())
	defer leave()

	held, release := context.WithCancel(t.Context())
	defer release()

	var requests, waiting atomic.Int32
	beginWait := func() {
		if waiting.Add(1) == leavers {
			time.AfterFunc(d.patience, leave)
		}
	}

	p, at := serveWith(t, defaultEngines, app, nil, serverFor(t, app, func(w http.ResponseWriter, r *http.Request) {
		if int(requests.Add(1)) <= d.served {
			io.WriteString(w, "data")
			return
		}
		if d.headless {
			beginWait()
		}
		if d.deaf {
			r = r.WithContext(held)
		}
		d.backend(w, r)
	}))

	for i := range d.served {
		if body := d.get(t.Context(), clientOf(t, at, http2, nil), fmt.Sprint("/u/served", i)); body != nil {
			io.Copy(io.Discard, body)
			body.Close()
		}
	}
	var clients sync.WaitGroup
	for i := range leavers {
		client := clientOf(t, at, http2, nil)
		clients.Go(func() {
			body := d.get(ctx, client, fmt.Sprint("/u/left", i))
			if body == nil {
				return
			}
			defer body.Close()

			beginWait()
			if d.unread {
				<-ctx.Done()
				return
			}
			io.Copy(io.Discard, body)
		})
	}
	clients.Wait()

	e := p.table.Ports()[0].Endpoints()[0]
	if d.failure {
		testenv.Eventually(t, "the backend is failing", func() bool { return e.Health().Failing })
	}
	release()

	var finished uint64
	testenv.Eventually(t, "the requests have ended", func() bool {
		finished, failures = p.observer.Backend(e)
		return finished == uint64(d.served+leavers)
	})
	return failures, e.Health()
}

// get returns the body of a response, or nil.
func (d departure) get(ctx context.Context, client http.RoundTripper, path string) io.ReadCloser {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://web"+path, nil)
	if d.grpc != "" {
		request.Method = http.MethodPost
		request.Header.Set("Content-Type", "application/grpc")
	}
	if d.grpc != "" && d.grpc != "none" {
		request.Header.Set("Grpc-Timeout", d.grpc)
	}

	response, err := client.RoundTrip(request)
	if err != nil {
		return nil
	}
	return response.Body
}

func TestFreshProxyAsksAnotherClusterAboutSilence(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		t.Run(fmt.Sprint("HTTP2 ", http2), func(t *testing.T) {
			t.Parallel()
			app := map[bool]lb.AppProtocol{false: lb.AppHTTP1, true: lb.AppHTTP2}[http2]

			var hanging, answered atomic.Int32
			east := serverFor(t, app, func(w http.ResponseWriter, r *http.Request) {
				hanging.Add(1)
				hang(w, r)
			})
			west := serverFor(t, app, func(http.ResponseWriter, *http.Request) { answered.Add(1) })
			p, at := serveWith(t, defaultEngines, app, nil)
			first := faultCase{}.declare(p, app, east, west)

			giveUp := func(calls int32) {
				ctx, leave := context.WithCancel(t.Context())
				defer leave()
				hanging.Store(0)
				for range calls {
					go departure{}.get(ctx, clientOf(t, at, http2, nil), "/orders")
				}

				testenv.Eventually(t, "east has the calls", func() bool { return hanging.Load() == calls })
				wait.Sleep(ctx, 3500*time.Millisecond) // A client that leaves sooner was not watching.
				leave()
				testenv.Eventually(t, "the calls have ended", func() bool { return first.InFlight() == 0 })
			}

			giveUp(6)
			want(t, "failing before the probes", first.Health().Failing, false)

			limited, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			for probes := range int32(3) {
				if body := (departure{}).get(limited, clientOf(t, at, http2, nil), "/orders"); body != nil {
					body.Close()
				}
				want(t, "calls in west", answered.Load(), probes+1)
			}

			giveUp(leavers)
			want(t, "failing after the probes", first.Health().Failing, true)
		})
	}
}
