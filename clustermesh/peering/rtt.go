package peering

import (
	"context"
	"net"
	"time"

	"causeway/internal/wait/rtt"
)

// Callers' timeouts are those for a nearby cluster. Each call to another
// cluster adds time for its round trips.

// estimateOf returns the RTT that this process's TLS handshakes with a cluster have
// measured. The name must not come from an unauthenticated client.
func (n *network) estimateOf(cluster string) *rtt.Estimate {
	e, _ := n.estimates.LoadOrStore(cluster, new(rtt.Estimate))
	return e.(*rtt.Estimate)
}

// rttTo returns the RTT to a cluster, or 0 if it is unknown. It prefers the agent's
// probes, because the last handshake may be old.
func (n *network) rttTo(cluster string) time.Duration {
	if n.probedRTT != nil {
		if probed := n.probedRTT(cluster); probed > 0 {
			return probed
		}
	}
	if e, ok := n.estimates.Load(cluster); ok {
		return e.(*rtt.Estimate).Get()
	}
	return 0
}

// timeout returns the timeout of some round trips to a cluster.
func (n *network) timeout(cluster string, base time.Duration, trips int) time.Duration {
	return rtt.Timeout(base, n.rttTo(cluster), trips)
}

// withTimeout limits ctx to [network.timeout].
func (n *network) withTimeout(
	ctx context.Context, cluster string, base time.Duration, trips int,
) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, n.timeout(cluster, base, trips))
}

// measured returns a dialer whose TLS handshakes update the RTT to a cluster.
func (n *network) measured(cluster string, dial DialFunc) DialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return rtt.Measure(conn, n.estimateOf(cluster).Add), nil
	}
}
