package http2

import (
	"net/http"
	"testing"

	"golang.org/x/net/http2"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// The test keeps the maximum number of streams open. A client may open the next
// as soon as it reads the end of one.
func TestPlaceIsFreeWhenItsAnswerEnds(t *testing.T) {
	const streams, requests = 8, 10_000
	var backends []string
	for range 4 {
		backends = append(backends, webServer(t, func(http.ResponseWriter, *http.Request) {}))
	}
	for _, c := range []struct {
		name  string
		whole bool // the request ends before its response
	}{{"after requests that are whole", true}, {"after requests that are not", false}} {
		t.Run(c.name, func(t *testing.T) {
			p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.Streams = streams }, backends...)
			r := newRaw(p)
			r.t = t
			next := uint32(1)
			ask := func() {
				r.request(next, c.whole)
				next += 2
			}
			for range streams {
				ask()
			}
			left := requests
			r.until("all answers", func(f http2.Frame) bool {
				id := f.Header().StreamID
				over := false
				switch f := f.(type) {
				case *http2.MetaHeadersFrame:
					over = c.whole && f.StreamEnded()
				case *http2.DataFrame:
					over = c.whole && f.StreamEnded()
				case *http2.RSTStreamFrame:
					if f.ErrCode != http2.ErrCodeNo {
						t.Fatalf("stream %d, with no more than %d open: %v", id, streams, f.ErrCode)
					}
					over = true
				case *http2.GoAwayFrame:
					t.Fatalf("%v: %s", f.ErrCode, f.DebugData())
				}
				if over {
					left--
					ask()
				}
				return left == 0
			})
		})
	}
}
