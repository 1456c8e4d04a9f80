package http2

import (
	"context"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Many concurrent calls fail with a stack trace.
func TestLongErrorsArrive(t *testing.T) {
	const size = 700 << 10
	p := newProxy(t, nil, echoServer(t, func(context.Context, string) (string, error) {
		return "", status.Error(codes.InvalidArgument, strings.Repeat("x", size))
	}))
	cc := p.dial()
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			_, err := callUnary(cc, t.Context(), "x")
			if s := status.Convert(err); s.Code() != codes.InvalidArgument || len(s.Message()) != size {
				t.Errorf("%v with %d bytes: %.100s", s.Code(), len(s.Message()), s.Message())
			}
		})
	}
	callers.Wait()
}

// For a client that does not read, some large header blocks are buffered, and
// the other requests fail.
func TestLongHeadsAreBounded(t *testing.T) {
	const streams, size = 48, 900 << 10 // a quarter above the limit
	field := strings.Repeat("~", size)  // HPACK cannot compress it.
	var answered atomic.Int32
	p := newProxy(t, nil, webServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("long", field)
		w.(http.Flusher).Flush() // until the proxy has nearly all of it
		answered.Add(1)
	}))
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	r := newRaw(p, http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 2 << 20})
	r.SetDeadline(time.Time{}) // The race detector makes each byte slow.
	for id := uint32(1); id < 2*streams; id += 2 {
		r.request(id, true)
	}
	for late := time.After(5 * time.Minute); answered.Load() < streams; {
		select {
		case <-late:
			t.Fatalf("%d answers have come, %d bytes are held", answered.Load(), extraTotal.Load())
		case <-time.After(time.Millisecond):
		}
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > 3*maxExtraPerClient {
		t.Errorf("%d MiB are held", grown>>20)
	}
	got := map[string]int{}
	r.until("all answers", func(f http2.Frame) bool {
		if h, ok := f.(*http2.MetaHeadersFrame); ok {
			got[h.PseudoValue("status")]++
		}
		return got["200"]+got["502"] == streams
	})
	if got["200"] < maxExtraPerClient/size/2 || got["502"] == 0 {
		t.Errorf("%v", got)
	}
}
