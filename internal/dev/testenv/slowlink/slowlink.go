// Package slowlink simulates a long or slow network path in memory. It works with
// fake clocks.
package slowlink

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"causeway/internal/wait"
)

const (
	segment = 1200
	// window is the number of segments in flight on one connection.
	window = 256
	// maxQueue is the longest queue at the bottleneck. Senders wait for room in it.
	maxQueue = time.Second
)

// Link is a path whose connections share its bandwidth. Its fields must not change
// while it is in use.
type Link struct {
	RTT time.Duration
	// Rate limits each direction, in bytes per second. Zero means no limit.
	Rate int

	mu   sync.Mutex
	free [2]time.Time // when each direction has sent its queue
}

// Stall delays all further data for d, as repeated packet loss does.
func (l *Link) Stall(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.free = [2]time.Time{time.Now().Add(d), time.Now().Add(d)}
}

// Dial waits for a TCP handshake's round trip, and returns a connection that reaches
// the one from dial through the link.
func (l *Link) Dial(ctx context.Context, dial func() (net.Conn, error)) (net.Conn, error) {
	if !wait.Sleep(ctx, l.RTT/2) {
		return nil, ctx.Err()
	}
	if !wait.Sleep(ctx, time.Until(l.arrival(0, 0))) {
		return nil, ctx.Err()
	}
	server, err := dial()
	if err != nil {
		return nil, err
	}
	client, near := net.Pipe()
	open, cancel := context.WithCancel(context.Background())
	context.AfterFunc(open, func() {
		_ = near.Close()
		_ = server.Close()
	})
	go l.forward(open, cancel, 0, server, near)
	go l.forward(open, cancel, 1, near, server)
	return &conn{client, cancel}, nil
}

type conn struct {
	net.Conn
	cancel context.CancelFunc
}

func (c *conn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// arrival queues size bytes, and returns when they arrive.
func (l *Link) arrival(direction, size int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	free := &l.free[direction]
	if now := time.Now(); free.Before(now) {
		*free = now
	}
	if l.Rate > 0 {
		*free = free.Add(time.Duration(size) * time.Second / time.Duration(l.Rate))
	}
	return free.Add(l.RTT / 2)
}

func (l *Link) forward(ctx context.Context, cancel context.CancelFunc, direction int, to, from net.Conn) {
	defer cancel()
	type packet struct {
		data    []byte
		arrival time.Time
	}
	inFlight := make(chan packet, window)
	go func() {
		defer close(inFlight)
		for buffer := make([]byte, segment); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			arrival := l.arrival(direction, n)
			select {
			case inFlight <- packet{slices.Clone(buffer[:n]), arrival}:
			case <-ctx.Done():
				return
			}
			if queued := time.Until(arrival) - l.RTT/2; queued > maxQueue {
				wait.Sleep(ctx, queued-maxQueue)
			}
		}
	}()
	for p := range inFlight {
		if !wait.Sleep(ctx, time.Until(p.arrival)) {
			return
		}
		if _, err := to.Write(p.data); err != nil {
			return
		}
	}
}
