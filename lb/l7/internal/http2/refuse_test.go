package http2

import (
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
)

// An unprocessed request may return to the same backend, so a service with one
// backend works as it does without a proxy.
func TestOneBackendMayRefuse(t *testing.T) {
	t.Run("streams beyond its limit", func(t *testing.T) {
		const limit, calls = 3, 60
		all, leave := context.WithCancel(t.Context())
		defer leave()
		var here atomic.Int64
		p := newProxy(t, nil, echoServer(t, func(_ context.Context, v string) (string, error) {
			// The first calls block until all have arrived.
			if here.Add(1) == calls {
				leave()
			}
			<-all.Done()
			return v, nil
		}, grpc.MaxConcurrentStreams(limit)))
		cc := p.dial()
		var work sync.WaitGroup
		for range calls {
			work.Go(func() {
				if _, err := callUnary(cc, t.Context(), "x"); err != nil {
					t.Error(err)
					leave()
				}
			})
		}
		work.Wait()
	})
	for name, refuse := range map[string]func(*raw, uint32){
		"a stream":                  func(r *raw, id uint32) { r.WriteRSTStream(id, http2.ErrCodeRefusedStream) },
		"what follows after GOAWAY": func(r *raw, id uint32) { r.WriteGoAway(max(id, 2)-2, http2.ErrCodeNo, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			var asked atomic.Int64
			p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) {
				if asked.Add(1)%3 != 0 {
					refuse(r, id)
				} else {
					r.respond(id, true, ":status", "200")
				}
			}))
			client := webClient(t)
			for range 10 {
				answer, err := client.Post("http://"+p.address, "text/plain", nil)
				if err != nil {
					t.Fatal(err)
				}
				io.Copy(io.Discard, answer.Body)
				answer.Body.Close()
				if answer.StatusCode != http.StatusOK {
					t.Error(answer.Status)
				}
			}
		})
	}
	t.Run("everything", func(t *testing.T) {
		var asked atomic.Int64
		p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) {
			asked.Add(1)
			r.WriteRSTStream(id, http2.ErrCodeRefusedStream)
		}))
		answer, err := webClient(t).Get("http://" + p.address)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != http.StatusServiceUnavailable || asked.Load() != 1+maxForgivenRefusals {
			t.Errorf("%s after %d tries", answer.Status, asked.Load())
		}
	})
}
