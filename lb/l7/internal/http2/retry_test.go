package http2

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

func retryUnavailable(o *lb.L7Options, _ *exchange.Limits) { o.RetryUnavailable = true }

func TestUnavailableRunsOnce(t *testing.T) {
	for name, test := range map[string]struct {
		options  func(*lb.L7Options, *exchange.Limits)
		pushback []string
		runs     int64
		atLeast  time.Duration
	}{
		"by default":         {nil, nil, 1, 0},
		"unless opted in":    {retryUnavailable, nil, 3, 0},
		"negative pushback":  {retryUnavailable, []string{"-1"}, 1, 0},
		"malformed pushback": {retryUnavailable, []string{"soon"}, 1, 0},
		"repeated pushback":  {retryUnavailable, []string{"1", "1"}, 1, 0},
		"long pushback":      {retryUnavailable, []string{"60000"}, 1, 0},
		"short pushback":     {retryUnavailable, []string{"150"}, 3, 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			var runs atomic.Int64
			fail := func(ctx context.Context, _ string) (string, error) {
				runs.Add(1)
				grpc.SetTrailer(ctx, metadata.MD{exchange.PushbackHeader: test.pushback})
				return "", status.Error(codes.Unavailable, "charged")
			}
			p := newProxy(t, test.options, echoServer(t, fail), echoServer(t, fail), echoServer(t, fail))
			start := time.Now()
			_, err := callUnary(p.dial(), t.Context(), "x")
			if took := time.Since(start); status.Convert(err).Message() != "charged" || runs.Load() != test.runs ||
				took < test.atLeast {
				t.Errorf("%d executions in %v, want %d: %v", runs.Load(), took, test.runs, err)
			}
		})
	}
}

func TestRetriesBoundExecutionsOnReusedConnections(t *testing.T) {
	for retries := range 3 {
		var runs atomic.Int64
		var backends []string
		for range 5 {
			backends = append(backends, scriptedBackend(t, func(r *raw, id uint32) {
				if id == 1 {
					r.respond(id, true, ":status", "200")
					return
				}
				runs.Add(1)
				r.Close()
			}))
		}
		p := newProxy(t, func(o *lb.L7Options, _ *exchange.Limits) { o.Retries = retries }, backends...)
		for range len(backends) + 1 {
			response, err := webClient(t).Get("http://" + p.address)
			if err != nil {
				t.Fatal(err)
			}
			response.Body.Close()
		}
		if got := int(runs.Load()); got != retries+1 {
			t.Errorf("%d executions with %d retries", got, retries)
		}
	}
}

// Terminating pods and drained nodes are quarantined, but finish their work.
func TestQuarantinedBackendFinishesRequest(t *testing.T) {
	for _, terminating := range []bool{false, true} {
		started := make(chan *proxy, 1)
		p := newProxy(t, nil, webServer(t, func(http.ResponseWriter, *http.Request) {
			p := <-started
			p.quarantine(terminating)
			awaitSweep(t)
		}))
		started <- p
		response, err := webClient(t).Get("http://" + p.address)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			t.Errorf("terminating %v: %s", terminating, response.Status)
		}
	}
}

// awaitSweep returns after a whole pass of the sweeper, which all proxies share
// and which alone ends a call at its timeout.
func awaitSweep(t *testing.T) {
	p := newProxy(t, func(o *lb.L7Options, _ *exchange.Limits) { o.Timeout = 3 * sweepInterval },
		scriptedBackend(t, func(*raw, uint32) {}))
	callUnary(p.dial(), t.Context(), "x")
}
