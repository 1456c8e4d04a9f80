package http2

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// The first connection to a backend drops all data, as when a firewall has lost
// its state. New connections work.
func TestDeadConnectionIsLeft(t *testing.T) {
	backend := echoServer(t, func(_ context.Context, v string) (string, error) { return v, nil })
	l := listen(t)
	var dead atomic.Bool
	go func() {
		for first := true; ; first = false {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", backend)
			if err != nil {
				t.Error(err)
				return
			}
			pass := func(to, from net.Conn, lossy bool) {
				defer to.Close()
				part := make([]byte, 4096)
				for {
					n, err := from.Read(part)
					if err != nil {
						return
					}
					if !lossy || !dead.Load() {
						to.Write(part[:n])
					}
				}
			}
			go pass(near, far, first)
			go pass(far, near, first)
		}
	}()
	p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.UpstreamSilence = time.Second }, l.Addr().String())
	cc := p.dial()
	if _, err := callUnary(cc, t.Context(), "x"); err != nil {
		t.Fatal(err)
	}
	dead.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for {
		short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		_, err := callUnary(cc, short, "x")
		cancel()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatal("all calls still go to the dead connection")
		}
	}
}
