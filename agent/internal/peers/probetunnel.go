package peers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"causeway/identity"
)

// The data path to a peer is checked with echoes, because a filtered UDP port
// gives no response, and WireGuard responds only to senders with a key.

// tunnelAttempts is the number of failed echoes after which the tunnel counts as
// blocked.
const tunnelAttempts = 3

// tunnel sends echoes between node addresses through the tunnel.
func (l *linkProbe) tunnel(ctx context.Context) checkResult {
	return l.echoes(ctx, l.cfg.Links.Ask, func(n identity.Node) string {
		return l.cfg.Ports.Of(n) + " is dropped between the clusters: open it between all nodes, in both directions"
	})
}

// wireGuard is like tunnel, for an encrypted tunnel. A reply needs a session,
// and a host firewall that admits the decrypted packets.
func (l *linkProbe) wireGuard(ctx context.Context) checkResult {
	t := l.echoes(ctx, l.cfg.Links.Ask, l.cfg.Ports.WhyNoSession)
	if !errors.Is(t.err, os.ErrDeadlineExceeded) || t.node == nil || !l.cfg.Ports.TryWireGuard(ctx, *t.node) {
		return t
	}
	return l.afterHandshake(ctx, t)
}

// afterHandshake repeats a failed echo, because the new session may have fixed it.
// Only another failure is evidence of a firewall.
func (l *linkProbe) afterHandshake(ctx context.Context, t checkResult) checkResult {
	if rtt, err := l.cfg.Links.Ask(ctx, *t.node, l.packetTimeout(checkTimeout/tunnelAttempts)); err == nil {
		return checkResult{target: t.target, detail: replied(*t.node, rtt)}
	}
	if stall := l.cfg.Ports.Stall(*t.node); stall != "" {
		t.cause = stall
		return t
	}

	port := l.cfg.Ports.VXLAN
	t.target = netip.AddrPortFrom(t.node.Address, port).String() + "/udp"
	t.cause = fmt.Sprintf("WireGuard works, but a host firewall on either node drops the decrypted "+
		"traffic to UDP port %d (VXLAN): allow each cluster's VXLAN port inbound on its nodes", port)
	return t
}

// pods sends echoes between pod-side addresses.
func (l *linkProbe) pods(ctx context.Context) checkResult {
	return l.echoes(ctx, l.cfg.Links.AskPods, func(identity.Node) string {
		return "the tunnel carries node traffic but not pod traffic: the pod CIDRs may not be applied yet; " +
			"check clustermesh bpf drops on both sides"
	})
}

func (l *linkProbe) echoes(
	ctx context.Context, ask func(context.Context, identity.Node, time.Duration) (time.Duration, error),
	cause func(identity.Node) string,
) checkResult {
	nodes := l.nodes()
	if len(nodes) == 0 {
		return checkResult{err: errNoNode, cause: causeNoNode}
	}
	var t checkResult
	// ask waits longer after a probe was queued through an outage. Fewer attempts then
	// leave time to find the cause.
	timeout := l.packetTimeout(checkTimeout / tunnelAttempts)
	began := time.Now()
	for try := 0; try == 0 || (try < tunnelAttempts && time.Since(began) < tunnelAttempts*timeout); try++ {
		n := nodes[try%len(nodes)]
		t = checkResult{target: l.cfg.Ports.Target(n)}
		rtt, err := ask(ctx, n, timeout)
		if err == nil {
			t.detail = replied(n, rtt)
			return t
		}
		t.err, t.cause, t.node = fmt.Errorf("probe to %s: %w", n.NodeName(), err), cause(n), &n
	}
	return t
}

func replied(n identity.Node, rtt time.Duration) string {
	return fmt.Sprintf("%s replied in %s", n.NodeName(), rtt.Round(10*time.Microsecond))
}

// mtu sends packets of the full pod MTU. A smaller path MTU passes, because
// packets to the peer are limited to it.
func (l *linkProbe) mtu(ctx context.Context) checkResult {
	nodes := l.nodes()
	if len(nodes) == 0 {
		return checkResult{err: errNoNode, cause: causeNoNode}
	}
	t := checkResult{target: nodes[0].Address.String()}
	through, lost, err := l.cfg.Links.Measure(ctx, nodes, l.packetTimeout(checkTimeout/tunnelAttempts))
	switch {
	case err != nil:
		t.err = err
		t.cause = "packets of all sizes are being lost"
	case through == 0:
		t.err = fmt.Errorf("%d-byte packets are dropped, but small ones get through", lost)
		t.cause = "a link between the clusters has a low MTU or drops large packets: raise its MTU"
	case lost > 0:
		t.detail = fmt.Sprintf("%d bytes for pods (up to %d with a larger MTU between the clusters); "+
			"packets to %s are limited to that size",
			through, lost, l.peer.Name())
	default:
		t.detail = fmt.Sprintf("%d bytes for pods", through)
	}
	return t
}
