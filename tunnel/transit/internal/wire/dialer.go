package wire

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"causeway/internal/wait/hedge"
)

// KeepAlive closes a TCP connection about 8 s after its other end has vanished.
var KeepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 3}

// UserTimeout closes a TCP connection whose data stays unacknowledged.
const UserTimeout = 8 * time.Second

// Extend returns a timeout that suits nearby hosts plus ten round trips, which is
// time for a segment to be lost three times in a row.
func Extend(timeout, rtt time.Duration) time.Duration { return timeout + 10*min(rtt, 2*time.Second) }

// NewDialer returns a dialer for TCP connections to transit nodes.
func NewDialer() *net.Dialer { return &net.Dialer{KeepAliveConfig: KeepAlive, Control: Tune} }

// Tune sets the options of a TCP socket, as far as the platform has them.
func Tune(_, _ string, raw syscall.RawConn) error { return raw.Control(tune) }

// DialFirst dials candidates with a head start for each, and returns the first
// connection. Of several errors it prefers one that a server sent. rtt is the
// time that a dial is known to need.
func DialFirst[C any](
	ctx context.Context, rtt time.Duration, candidates []C, dial func(context.Context, C) (net.Conn, error),
) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	headStart := hedge.Delay + 3*rtt/2
	results, ok := hedge.FirstAfter(ctx, headStart, candidates, func(ctx context.Context, c C) (result, bool) {
		conn, err := dial(ctx, c)
		return result{conn, err}, err == nil
	}, func(r result) { r.conn.Close() })
	switch {
	case ok:
		return results[len(results)-1].conn, nil
	case len(results) == 0:
		return nil, errors.New("no address is known")
	}
	for _, r := range results {
		if _, network := errors.AsType[net.Error](r.err); !network {
			return nil, r.err
		}
	}
	return nil, results[0].err
}
