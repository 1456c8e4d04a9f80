package peernet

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
func (n *Network) estimateOf(cluster string) *rtt.Estimate {
	e, _ := n.estimates.LoadOrStore(cluster, new(rtt.Estimate))
	return e.(*rtt.Estimate)
}

// RTT returns the RTT to a cluster, or 0 if it is unknown. It prefers the agent's
// probes, because the last handshake may be old.
func (n *Network) RTT(cluster string) time.Duration {
	if n.ProbedRTT != nil {
		if probed := n.ProbedRTT(cluster); probed > 0 {
			return probed
		}
	}
	if e, ok := n.estimates.Load(cluster); ok {
		return e.(*rtt.Estimate).Get()
	}
	return 0
}

// Timeout returns the timeout of some round trips to a cluster. An unknown RTT counts as
// 800 ms.
//
// For example, a path probe gives up on a silent peer after 3 s plus 2 RTTs, a watch on its
// etcd after 4 s plus 8 RTTs, and troubleshoot after 9.5 s plus 46 RTTs. A disconnect adds
// 14 RTTs to its timeout. A connect gives up after 5 s, or 13 s with a transit address.
func (n *Network) Timeout(cluster string, base time.Duration, trips int) time.Duration {
	return rtt.Timeout(base, n.RTT(cluster), trips)
}

// WithTimeout limits ctx to [Network.Timeout].
func (n *Network) WithTimeout(
	ctx context.Context, cluster string, base time.Duration, trips int,
) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, n.Timeout(cluster, base, trips))
}

// Measured returns a dialer whose TLS handshakes update the RTT to a cluster.
func (n *Network) Measured(cluster string, dial DialFunc) DialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return rtt.Measure(conn, n.estimateOf(cluster).Add), nil
	}
}
