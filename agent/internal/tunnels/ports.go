package tunnels

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/tunnel/wireguard"
)

// Ports identifies the UDP ports that carry pod traffic to a node and diagnoses
// which are blocked. An encrypted packet passes the node's firewall twice: on
// the WireGuard port and, after decryption, on the VXLAN port.
type Ports struct {
	Tables  *table.Tables
	Cluster string // the local cluster
	Mode    identity.Encryption
	VXLAN   uint16
	// Status reads this node's WireGuard state. It is nil if the node does not
	// encrypt.
	Status func() (wireguard.Status, error)
	// Renew re-establishes the session with a node if there has been no handshake
	// since the given time.
	Renew func(node identity.NodeName, since time.Time)
}

// A check waits handshakeTimeout plus handshakeRTTs round trips for a handshake,
// and polls every handshakePollInterval.
const (
	handshakeTimeout      = 3 * time.Second
	handshakeRTTs         = 3
	handshakePollInterval = 100 * time.Millisecond
)

// transitAdvice is the advice if a node on the transit path has no session.
const transitAdvice = "run clustermesh status on both nodes to check their transit links"

// Encrypts reports whether packets to a node are encrypted.
func (p *Ports) Encrypts(n identity.Node) bool {
	return p.Mode.Covers(n.Cluster == p.Cluster) || n.Wants(p.Cluster)
}

// Of describes the underlay UDP ports on which a node receives pod traffic, for
// example "UDP port 51871 (WireGuard)".
func (p *Ports) Of(n identity.Node) string {
	if !p.Encrypts(n) {
		return fmt.Sprintf("UDP port %d (VXLAN)", p.VXLAN)
	}
	if n.Path == identity.PathTransit {
		return "the transit port (WireGuard)"
	}
	var ports []string
	for _, k := range n.TunnelKeys {
		ports = append(ports, fmt.Sprint(k.Port))
	}
	slices.Sort(ports)
	switch len(ports) {
	case 0:
		return "the UDP ports of encryption.ports (WireGuard)"
	case 1:
		return "UDP port " + ports[0] + " (WireGuard)"
	}
	return "UDP ports " + strings.Join(ports, " and ") + " (WireGuard)"
}

// Target returns the underlay destination of packets to a node in another
// cluster.
func (p *Ports) Target(n identity.Node) string {
	if n.Path == identity.PathTransit {
		return n.NodeName().String() + " through transit"
	}
	if to := p.Endpoint(n); to.IsValid() {
		return to.String() + "/udp"
	}
	return n.Location().String()
}

// Endpoint returns the underlay address and UDP port of packets to a node. It is
// invalid over transit, and if the node has published no key that it needs.
func (p *Ports) Endpoint(n identity.Node) netip.AddrPort {
	if !p.Encrypts(n) {
		return netip.AddrPortFrom(n.Location(), n.VXLANPort)
	}
	if len(n.TunnelKeys) == 0 {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(n.Location(), n.TunnelKeys[0].Port)
}

// Closed describes the UDP ports of a node that are likely blocked. A handshake
// after lastReply, the time of the last reply on the pod network, rules out the
// WireGuard port.
func (p *Ports) Closed(n identity.Node, lastReply time.Time) string {
	if p.handshakeSince(n, lastReply) {
		return fmt.Sprintf("UDP port %d (VXLAN inside WireGuard)", p.VXLAN)
	}
	return p.Of(n)
}

// handshakeSince reports whether there was a handshake with a node after since.
func (p *Ports) handshakeSince(n identity.Node, since time.Time) bool {
	return p.Encrypts(n) && p.sessionWith(n.NodeName()).lastHandshake.After(since)
}

// GossipRTT returns the RTT to a peer according to this cluster's speakers, or 0
// if it is unknown. It does not depend on this node's tunnels.
func GossipRTT(t *table.Tables, cluster string) time.Duration {
	row, _, ok := t.Reaches.Get(t.DB.ReadTxn(), t.Reaches.ByKey(cluster))
	if !ok {
		return 0
	}
	return time.Duration(row.Object.RTT * float64(time.Millisecond))
}

// TryWireGuard attempts a handshake with a node that does not respond to probes,
// and reports whether it succeeded.
func (p *Ports) TryWireGuard(ctx context.Context, n identity.Node) bool {
	if !p.Encrypts(n) {
		return false
	}
	start := time.Now()
	timeout := handshakeTimeout + handshakeRTTs*GossipRTT(p.Tables, n.Cluster)
	for time.Since(start) < timeout && ctx.Err() == nil {
		p.Renew(n.NodeName(), start)
		select {
		case <-time.After(handshakePollInterval):
		case <-ctx.Done():
		}
		if p.handshakeSince(n, start) {
			return true
		}
	}
	return false
}

// WhyNoSession returns the likely reason that encrypted traffic does not reach a
// node, based on the state observed so far.
func (p *Ports) WhyNoSession(n identity.Node) string {
	row, _, ok := p.Tables.Tunnels.Get(p.Tables.DB.ReadTxn(), p.Tables.Tunnels.ByKey(n.NodeName().String()))
	if ok && row.Object.Mode == identity.TunnelClosed {
		return row.Object.Why
	}
	if len(n.TunnelKeys) == 0 {
		return fmt.Sprintf("node %s has not published a key because its agent cannot set up WireGuard: "+
			"run clustermesh encryption status there",
			n.NodeName())
	}
	switch {
	case n.Path == identity.PathTransit:
		return p.sessionWith(n.NodeName()).explain(n.NodeName(),
			"WireGuard traffic through the transit nodes is dropped",
			transitAdvice)
	case n.Path == identity.PathPublic && !n.PublicAddress.IsValid():
		return fmt.Sprintf("node %s has no public address, and does not respond at %s: "+
			"give its Node an ExternalIP or set its node.publicAddress, and open %s",
			n.NodeName(), n.Location(), p.Of(n))
	}
	are := " is dropped"
	open := "open it between all nodes, in both directions"
	if len(n.TunnelKeys) > 1 {
		are = " are dropped"
		open = "open them between all nodes, in both directions"
	}
	return p.sessionWith(n.NodeName()).explain(n.NodeName(), p.Of(n)+are, open)
}

// sessionWith returns the state of the WireGuard session with a node.
func (p *Ports) sessionWith(node identity.NodeName) (s session) {
	if p.Status == nil {
		return s
	}
	status, err := p.Status()
	if err != nil {
		return s
	}
	s.known = true
	s.problems = status.Problems
	for _, p := range status.Peers {
		if p.Node == node {
			s.received = s.received || p.Received > 0
			s.stalled = s.stalled || p.Stalled
			if p.Handshake.After(s.lastHandshake) {
				s.lastHandshake = p.Handshake
			}
		}
	}
	return s
}

// session is WireGuard's state for another node.
type session struct {
	known         bool
	problems      []string  // with this node's WireGuard
	lastHandshake time.Time // last handshake
	received      bool      // whether any packet has arrived from the node
	stalled       bool      // handshakes complete, but nothing is decrypted
}

// explain explains why packets do not make the round trip. dropped describes the
// dropped traffic, and open gives the fix.
func (s session) explain(node identity.NodeName, dropped, open string) string {
	switch {
	case len(s.problems) > 0:
		return s.problems[0]
	case s.stalled:
		return describeStall(node)
	case !s.known || !s.lastHandshake.IsZero():
		return fmt.Sprintf("%s between the clusters: %s", dropped, open)
	case s.received:
		return fmt.Sprintf("%s on the path to %s: its packets arrive here, but the handshake does not complete; %s",
			dropped, node, open)
	}
	return fmt.Sprintf("%s between the clusters: no packets arrive from %s; %s", dropped, node, open)
}
