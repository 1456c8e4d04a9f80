package http2

import (
	"bufio"
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// prefaceBackend starts a backend that passes each connection to f after reading its
// preface.
func prefaceBackend(t testing.TB, f func(net.Conn)) string {
	l := listen(t)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				io.ReadFull(conn, make([]byte, len(Preface)))
				f(conn)
			}()
		}
	}()
	return l.Addr().String()
}

// testUngreeted checks that no call is lost when a stopping server closes the
// connections on which it has not sent SETTINGS, just as without a proxy.
func testUngreeted(t *testing.T) {
	var once sync.Once
	tried := make(chan struct{})
	stopping := prefaceBackend(t, func(conn net.Conn) {
		once.Do(func() { close(tried) })
		// Give a proxy that does not wait for SETTINGS time to send the call.
		conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		io.Copy(io.Discard, conn)
	})
	c := newFixture(t, nil, stopping, newEcho(t).address).client()
	for !closed(tried) {
		if _, err := unary(t.Context(), c, "hello"); err != nil {
			t.Fatal(err)
		}
	}
}

// A call neither waits forever for such a backend, nor redials it endlessly.
func TestBackendThatTakesNoStream(t *testing.T) {
	for name, greet := range map[string]func(*http2.Framer){
		"is silent": func(*http2.Framer) {},
		"allows none": func(f *http2.Framer) {
			f.WriteSettings(http2.Setting{ID: http2.SettingMaxConcurrentStreams})
		},
		"goes away at once": func(f *http2.Framer) {
			f.WriteSettings()
			f.WriteGoAway(0, http2.ErrCodeNo, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			var dials atomic.Int64
			backend := prefaceBackend(t, func(conn net.Conn) {
				dials.Add(1)
				together := bufio.NewWriter(conn)
				greet(http2.NewFramer(together, nil))
				together.Flush()
				io.Copy(io.Discard, conn)
			})
			p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.UpstreamGreeting = 200 * time.Millisecond },
				backend)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if _, err := callUnary(p.dial(), ctx, "x"); status.Code(err) != codes.Unavailable {
				t.Errorf("%v", err)
			}
			if n := dials.Load(); n > 1+maxForgivenRefusals {
				t.Errorf("%d connections for one call", n)
			}
		})
	}
}
