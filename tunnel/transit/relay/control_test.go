package relay

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"causeway/internal/dev/testenv/bubble"
)

// slowPipe is a connection whose first end sends 8 KB/s, as TCP does at 800 ms
// with 5% loss, behind a large buffer. It drops everything once cut is set.
func slowPipe(tasks *sync.WaitGroup, cut *atomic.Bool) (a, b net.Conn) {
	a, fromA := net.Pipe()
	b, fromB := net.Pipe()
	carry := func(from, to net.Conn, perByte time.Duration) {
		queue := make(chan []byte, 1024)
		tasks.Go(func() {
			defer close(queue)
			for {
				buf := make([]byte, 1000)
				n, err := from.Read(buf)
				if err != nil {
					return
				}
				queue <- buf[:n]
			}
		})
		tasks.Go(func() {
			for data := range queue {
				time.Sleep(time.Duration(len(data)) * perByte)
				if !cut.Load() {
					_, _ = to.Write(data)
				}
			}
		})
	}
	carry(fromA, fromB, time.Second/8000)
	carry(fromB, fromA, time.Microsecond)
	return a, b
}

func TestControlLinkSurvivesCongestionButNotSilence(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var tasks sync.WaitGroup
		defer tasks.Wait()
		var cut atomic.Bool
		open := func(conn net.Conn, start func(io.ReadWriteCloser, *yamux.Config) (*multiplex, error)) *path {
			p := &path{kind: forStreams}
			watched := &watchedConn{Conn: conn}
			p.ctx, p.cancel = context.WithCancel(t.Context())
			context.AfterFunc(p.ctx, func() { conn.Close() })
			p.streams, _ = start(watched, multiplexConfig(0))
			tasks.Go(func() { p.keepAlive(watched, func(time.Time, time.Duration) uint32 { return 0 }) })
			return p
		}
		a, b := slowPipe(&tasks, &cut)
		sender := open(a, yamux.Client)
		receiver := open(b, yamux.Server)
		defer sender.cancel()
		defer receiver.cancel()
		const size = 1 << 20
		tasks.Go(func() {
			if stream, err := sender.streams.Open(); err == nil {
				_, _ = stream.Write(make([]byte, size))
			}
		})
		stream, err := receiver.streams.Accept()
		if err == nil {
			_, err = io.CopyN(io.Discard, stream, size)
		}
		if err != nil {
			t.Fatalf("the transfer failed: %v", err)
		}
		time.Sleep(time.Minute) // The RTT returns to normal.
		cut.Store(true)
		began := time.Now()
		<-sender.ctx.Done()
		if time.Since(began) > 7*time.Second {
			t.Errorf("a silent link was closed after %s", time.Since(began))
		}
	})
}
