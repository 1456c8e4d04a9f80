package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
	"causeway/tunnel/transit"
)

const (
	// transitLinkTimeout covers the start of both clusters' transit processes.
	transitLinkTimeout = 15 * time.Second
	// transitUDPTimeout is how long a connect waits for UDP once a link works over TCP.
	transitUDPTimeout = 1500 * time.Millisecond
)

// awaitTransit is the check of the transit link. With wait, it gives UDP time to
// come up, so that connect reports the transport that will be used.
func (l *linkProbe) awaitTransit(wait bool) func(context.Context) checkResult {
	return func(ctx context.Context) checkResult {
		status := l.cfg.TransitStatus(l.peer.Name())
		for start := time.Now(); wait && lacksUDP(l.peer, status) && ctx.Err() == nil &&
			time.Since(start) < transitUDPTimeout+rtt.Trips(l.rtt(), rtt.Request); {
			time.Sleep(checkRetryDelay)
			status = l.cfg.TransitStatus(l.peer.Name())
		}
		return transitResult(l.peer, l.cfg.OwnTransit(), status)
	}
}

func lacksUDP(peer records.Peer, status transit.PeerStatus) bool {
	return status.Transport == transit.TCP && peer.Hub() == "" && peer.Choice() != records.ChooseTransitTCP
}

// transitResult describes the link to a peer. own lists this cluster's transit port.
func transitResult(peer records.Peer, own []string, status transit.PeerStatus) checkResult {
	if peer.Hub() != "" {
		return hubResult(peer.Hub(), status)
	}
	var theirs, directions []string
	if peer.Transit != nil {
		theirs = peer.Transit.Addresses
	}
	if len(theirs) > 0 {
		directions = append(directions, "from this cluster's transit nodes to "+strings.Join(theirs, " or "))
	}
	if len(own) > 0 {
		directions = append(directions, fmt.Sprintf("from the transit nodes of %s to %s",
			peer.Name(), strings.Join(own, " or ")))
	}
	direction := strings.Join(directions, ", or ")
	t := checkResult{target: cmp.Or(strings.Join(theirs, ","), strings.Join(own, ","))}
	switch {
	case status.Up:
		t.detail = fmt.Sprintf("%s via %s, RTT %s", transportName(status.Transport), strings.Join(status.Via, ", "),
			status.RTT.Round(10*time.Microsecond))
		if status.AvoidsUDP() {
			t.detail += "; " + status.Error
		} else if lacksUDP(peer, status) && direction != "" {
			t.detail += "; for more throughput, allow UDP " + direction
		}
		return t
	case direction == "":
		t.cause = "neither cluster advertises a transit address: " +
			"check the Service causeway-transit, or peering.transitEndpoints"
	case peer.Choice() == records.ChooseTransitUDP:
		t.cause = "the path is forced to UDP: allow TCP and UDP " + direction
	default:
		t.cause = "allow TCP, and if possible UDP, " + direction
	}
	t.err = errors.New(cmp.Or(status.Error, "no link is up"))
	return t
}

// hubResult describes the path through a hub. The status has the cause of a failure.
func hubResult(hub string, status transit.PeerStatus) checkResult {
	t := checkResult{target: "hub " + hub}
	if !status.Up {
		t.err = errors.New(cmp.Or(status.Error, "no link is up"))
		return t
	}
	t.detail = fmt.Sprintf("%s via %s and the hub %s, RTT %s", transportName(status.Transport),
		strings.Join(status.Via, ", "), hub, status.RTT.Round(10*time.Microsecond))
	return t
}

func transportName(transport string) string {
	if transport == transit.TCP {
		return "TLS over TCP"
	}
	return "UDP"
}

// dialStore connects to the peer's etcd on the peer's path.
func (cfg *Config) dialStore(peer records.Peer) peering.DialFunc {
	if cfg.StoreDialer == nil {
		return dialDirect
	}
	return cfg.StoreDialer(peer)
}

// streamTimeout bounds a check that opens a connection and takes some round trips.
// Through transit, there are more handshakes within each cluster.
func (l *linkProbe) streamTimeout(trips int) time.Duration {
	if l.peer.ByTransit() {
		return rtt.Timeout(2*checkTimeout, l.rtt(), trips)
	}
	return rtt.Timeout(checkTimeout, l.rtt(), trips)
}

// storeStream is the TCP check through transit.
func (l *linkProbe) storeStream(ctx context.Context, address string) checkResult {
	ctx, cancel := context.WithTimeout(ctx, l.streamTimeout(1))
	defer cancel()
	t := checkResult{target: address + "/tcp through transit"}
	var conn net.Conn
	conn, t.err = l.cfg.dialStore(l.peer)(ctx, address)
	if t.err != nil {
		t.cause = streamCause(l.peer, t.err)
		return t
	}
	conn.Close()
	return t
}

// streamCause explains why a stream to a transit peer's etcd did not open.
func streamCause(peer records.Peer, err error) string {
	switch {
	case peer.Hub() == "":
		return fmt.Sprintf("the transit nodes of %s cannot reach its etcd, "+
			"or this node cannot reach TCP transit.clusterPort (default %d) of its own transit nodes",
			peer.Name(), transit.DefaultClusterPort)
	case errors.Is(err, transit.ErrNoOffer):
		// The response is not authenticated, so it cannot end the connection.
		return fmt.Sprintf("according to the hub %s, cluster %s has disconnected this cluster or was rebuilt: "+
			"if clustermesh peers there confirms that, run %s",
			peer.Hub(), peer.Name(), records.DisconnectCommand(peer.Name(), peer.Declared))
	}
	return "" // The error names the transit node or the cluster that failed.
}

// inTunnel corrects the cause of a failed gossip check on an indirect path, where
// gossip is carried by WireGuard.
func (l *linkProbe) inTunnel(check func(context.Context) checkResult) func(context.Context) checkResult {
	return func(ctx context.Context) checkResult {
		t := check(ctx)
		if t.err != nil && !errors.Is(t.err, errNoNode) {
			t.cause = fmt.Sprintf("gossip runs inside the tunnel, which works: "+
				"the remote agent is not running, or a host firewall drops port %d",
				l.cfg.MeshPort)
		}
		return t
	}
}
