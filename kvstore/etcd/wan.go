package etcd

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"causeway/internal/wait/rtt"
	"causeway/kvstore/internal/protocol"
)

const (
	// progressBytes is how much must arrive to count as progress. It is more than
	// the HTTP/2 pings and window updates that a server without a quorum still sends.
	progressBytes = 1 << 10
	// progressChecks is how often a request checks for progress within its timeout.
	progressChecks = 8
)

// wan tracks the network path to another cluster's etcd, which may be long, slow or
// lossy. Timeouts grow with its RTT, and count only time without progress, because a
// response may be queued behind a large one.
//
// It is nil for the local cluster's etcd, whose timeouts are fixed.
type wan struct {
	rtt      rtt.Estimate
	received atomic.Int64 // bytes, on all connections
}

// timeout returns the timeout of one round trip that has the timeout base nearby.
func (w *wan) timeout(base time.Duration) time.Duration {
	if w == nil {
		return base
	}
	return rtt.Timeout(base, w.rtt.Get(), 1)
}

// recordProbe records how long a health check took. That includes the time in
// queues, which delays all other requests too.
func (w *wan) recordProbe(took time.Duration) {
	if w != nil {
		w.rtt.Add(took)
	}
}

// timeoutError means that etcd made no progress for that long.
type timeoutError time.Duration

func (e timeoutError) Error() string { return "no response within " + time.Duration(e).String() }

func (timeoutError) Is(target error) bool { return target == context.DeadlineExceeded }

// withTimeout makes a request that has the timeout base nearby.
func withTimeout[T any](
	ctx context.Context, w *wan, base time.Duration, request func(context.Context) (T, error),
) (T, error) {
	if w == nil {
		ctx, cancel := context.WithTimeout(ctx, base)
		defer cancel()
		return request(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go w.cancelIfStalled(ctx, base, cancel)
	resp, err := request(ctx)
	if stalled, ok := errors.AsType[timeoutError](context.Cause(ctx)); ok && err != nil {
		err = stalled
	}
	return resp, err
}

func (w *wan) cancelIfStalled(ctx context.Context, base time.Duration, cancel context.CancelCauseFunc) {
	progressed := time.Now()
	received := w.received.Load()
	timer := time.NewTimer(base / progressChecks)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		if now := w.received.Load(); now-received >= progressBytes {
			progressed = time.Now()
			received = now
		}
		timeout := w.timeout(base)
		left := timeout - time.Since(progressed)
		if left <= 0 {
			cancel(timeoutError(timeout))
			return
		}
		timer.Reset(min(left, timeout/progressChecks))
	}
}

// dialer returns a dialer whose connections measure the path, and close when etcd
// falls silent. That replaces gRPC's connect and keepalive timeouts, which cannot
// change after a client is created.
func (w *wan) dialer(dial dialFunc) dialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, rtt.DialTimeout(protocol.DialTimeout, w.rtt.Get()))
		defer cancel()
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		c := &wanConn{Conn: rtt.Measure(conn, w.rtt.Add), wan: w}
		c.limit.Store(int64(w.timeout(protocol.DialTimeout)))
		c.silent = time.AfterFunc(w.timeout(protocol.DialTimeout), func() {
			c.expired.Store(true)
			_ = conn.Close()
		})
		return c, nil
	}
}

// wanConn is a connection to another cluster's etcd.
type wanConn struct {
	net.Conn
	wan *wan
	// silent closes the connection when nothing has arrived for limit, and sets
	// expired.
	silent  *time.Timer
	limit   atomic.Int64
	expired atomic.Bool
}

func (c *wanConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.wan.received.Add(int64(n))
		limit := keepaliveTime + c.wan.timeout(keepaliveTimeout) // gRPC pings after keepaliveTime
		c.limit.Store(int64(limit))
		c.silent.Reset(limit)
	}
	if err != nil && c.expired.Load() {
		err = timeoutError(c.limit.Load())
	}
	return n, err
}

func (c *wanConn) Close() error {
	c.silent.Stop()
	return c.Conn.Close()
}
