package http2

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// quarantine takes the first backend out of service.
func (p *proxy) quarantine(terminating bool) {
	target := *p.table.Ports()[0].Endpoints()[0].Target()
	target.Quarantined = true
	target.Terminating = terminating
	p.table.Apply([]state.Update{{Target: &target}})
}

// freezing is a backend connection that goes silent after some probes.
type freezing struct {
	net.Conn
	left   *atomic.Int32
	frozen func()
}

func (c freezing) Write(p []byte) (int, error) {
	if c.left.Load() <= 0 {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c freezing) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	settingsAck := bytes.Equal(p[:n], appendHead(nil, 0, frameSettings, flagAck, 0))
	// A single probe is the PING; the handshake has a SETTINGS ACK as well.
	if bytes.Contains(p[:n], []byte("are you?")) || (settingsAck && c.left.Load() > 1) {
		if c.left.Add(-1) <= 1 {
			c.left.Store(0)
			c.frozen()
		}
	}
	return n, err
}

// The backend enforces gRPC's default of one PING in five minutes.
func TestQuietStreamNoticesFrozenBackend(t *testing.T) {
	testenv.Default(t)
	for name, keepalive := range map[string]bool{"client keepalive": true, "dead node": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.UpstreamSilence = 400 * time.Millisecond },
				echoServer(t, nil))
			var left atomic.Int32
			left.Store(1)
			frozen := func() { p.quarantine(false) }
			if keepalive {
				left.Store(8)
				frozen = func() {}
			}
			dial := p.env.Dial
			p.env.Dial = func(ctx context.Context, e *balance.Endpoint, pod state.Client) (net.Conn, error) {
				conn, err := dial(ctx, e, pod)
				return freezing{conn, &left, frozen}, err
			}
			r := newRaw(p)
			r.respond(1, false, ":method", "POST", ":scheme", "http", ":path", "/test.Echo/Talk", ":authority", "x",
				"content-type", "application/grpc")
			go func() {
				for tick := time.Tick(100 * time.Millisecond); keepalive && r.WritePing(false, [8]byte{}) == nil; {
					<-tick
				}
			}()
			r.until("the end of the stream", func(f http2.Frame) bool { return f.Header().Type == http2.FrameHeaders })
			if got := p.records(1)[0].GRPC; got != 14 || left.Load() != 0 {
				t.Errorf("gRPC status %d, %d probes before the backend froze", got, left.Load())
			}
		})
	}
}
