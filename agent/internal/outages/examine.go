package outages

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

const (
	// The first quickRounds rounds of an examination are quickInterval apart. The
	// later ones are slowInterval apart, or perNodeInterval for each node of the
	// mesh, because all of them may be examining the same node.
	quickRounds     = 20
	quickInterval   = 500 * time.Millisecond
	slowInterval    = 2 * time.Second
	perNodeInterval = 20 * time.Millisecond
	// healTime is how long the tunnel may take to recover once other traffic passes.
	healTime = 3 * time.Second
	// replyTime is how long a probe's reply may take once there is a session.
	replyTime = 1500 * time.Millisecond
	// handshakeTimeout covers the other node's turn to initiate, and two attempts at
	// the longest supported RTT. The test is repeated every retestInterval.
	handshakeTimeout = 5 * time.Second
	retestInterval   = 30 * time.Second
)

// noEvidence is the cause until there is a finding.
const noEvidence = "probes through the tunnel get no reply"

// diagnosis is the result of an examination so far.
type diagnosis struct {
	// cause has the evidence and the fix.
	cause string
	// ports names the blocked ports, if the evidence points to any.
	ports string
	// final is set if no test is in progress.
	final bool
}

// Explain returns the cause for a node that does not respond to probes. If ctx
// ends first, it returns what is known by then.
func (m *Monitor) Explain(ctx context.Context, node identity.NodeName) string {
	last, about := m.finding(node.Cluster)
	if about == node && last.final {
		return last.cause
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	last = diagnosis{}
	m.examine(ctx, node, func(f diagnosis) {
		last = f
		if f.final {
			cancel()
		}
	})
	return cmp.Or(last.cause, noEvidence)
}

// examine tests the path to a node until ctx is done, and reports each finding.
func (m *Monitor) examine(ctx context.Context, name identity.NodeName, report func(diagnosis)) {
	x := examination{net: m.cfg.Network}
	for round := 0; ; round++ {
		txn := m.cfg.Tables.DB.ReadTxn()
		node, known := m.node(txn, name)
		if !known {
			return
		}
		f := x.step(ctx, node)
		if ctx.Err() != nil {
			return
		}
		interval := quickInterval
		if round >= quickRounds && f.final && !x.testing {
			interval = max(slowInterval, perNodeInterval*time.Duration(m.cfg.Tables.Nodes.NumObjects(txn)))
		}
		report(f)
		if !wait.Sleep(ctx, interval) {
			return
		}
	}
}

// examination is the evidence on one node that does not respond in the tunnel.
type examination struct {
	net Network
	// suspectAt is when the tunnel's ports become suspects, because the node has
	// responded outside the tunnel for long enough. It is zero if it does not.
	suspectAt time.Time
	wasSilent bool
	// tested is when the last handshake test began, and passed when it succeeded.
	tested, passed time.Time
	testing        bool
	// concluded is the result of the last handshake test.
	concluded diagnosis
}

// step runs one round. A port is blamed only if the node responds on another.
func (x *examination) step(ctx context.Context, n identity.Node) diagnosis {
	name := n.NodeName()
	handshake, obstacle := x.net.Ports.Session(n)
	switch {
	case obstacle != "":
		return diagnosis{cause: obstacle, final: true}
	case n.Path == identity.PathTransit && x.net.LinkDown(n.Cluster):
		return diagnosis{cause: "this node's transit link is down", final: true}
	case n.Path == identity.PathTransit:
		return diagnosis{final: true, cause: fmt.Sprintf(
			"no packets get through, although this node's transit link is up: run clustermesh status on %s", name)}
	}
	response := x.net.outside(ctx, n)
	now := time.Now()
	if response != accepted {
		*x = examination{net: x.net, wasSilent: true}
		if response == refused { // by the node, or by a firewall in its place
			return diagnosis{final: true, cause: fmt.Sprintf("%s, and connections to the agent of %s are refused: "+
				"check that it runs, and the firewall rules between the nodes", noEvidence, name)}
		}
		return diagnosis{final: true, cause: fmt.Sprintf("no packets get through to %s (%s), in or outside the tunnel: "+
			"check the routes and firewall rules between the nodes", name, n.Location())}
	}
	if x.net.Outdated != nil && x.net.Outdated(n.Cluster) { // a rebuilt node looks like a blocked port
		*x = examination{net: x.net, wasSilent: true}
		return diagnosis{final: true, cause: fmt.Sprintf("%s responds outside the tunnel, but not through it, and may "+
			"have changed since this node last read it from the etcd of cluster %s: fix that etcd's problem first",
			name, n.Cluster)}
	}
	if x.net.Unregistered != nil && x.net.Unregistered(n) { // it drops the packets of unknown nodes
		*x = examination{net: x.net, wasSilent: true}
		return diagnosis{final: true, cause: fmt.Sprintf("the agent of %s has restarted and has not been seen in etcd "+
			"since, so it may not know this node: run clustermesh status there, and restore its connection to etcd", name)}
	}
	if x.suspectAt.IsZero() {
		x.suspectAt = now.Add(quickInterval)
		if x.wasSilent {
			x.suspectAt = now.Add(healTime)
		}
	}
	switch {
	case now.Before(x.suspectAt):
		return diagnosis{}
	case !x.net.Ports.Encrypts(n):
		return blame(name, "but not through it", x.net.Ports.Of(n), true)
	}
	return x.testHandshake(n, handshake, now)
}

// testHandshake tells the WireGuard port from the VXLAN port, on which a host
// firewall sees the decrypted packets.
func (x *examination) testHandshake(n identity.Node, handshake, now time.Time) diagnosis {
	name := n.NodeName()
	wireGuard := x.net.Ports.Of(n)
	vxlan := fmt.Sprintf("UDP port %d (VXLAN inside WireGuard)", x.net.VXLANPort)
	if x.tested.IsZero() || (!x.passed.IsZero() && now.Sub(x.passed) > retestInterval) {
		x.tested = now
		x.passed = time.Time{}
	}
	if x.passed.IsZero() && handshake.After(x.tested) {
		x.passed = now
	}
	x.testing = false
	switch {
	case !x.passed.IsZero() && now.Sub(x.passed) >= replyTime:
		x.concluded = blame(name, "and completes WireGuard handshakes, but probes inside WireGuard are lost",
			vxlan, true)
		// A device that has stalled there looks the same from here.
		x.concluded.cause += "; if it is, run clustermesh status on " + name.String()
	case !x.passed.IsZero():
		x.testing = true // the outage may have just ended
	case now.Sub(x.tested) >= handshakeTimeout:
		x.concluded = blame(name, "but WireGuard handshakes fail", wireGuard, true)
		// WireGuard is just as silent towards a key that it does not know.
		x.concluded.cause += "; if it is, check that node list on " + name.String() + " shows this node"
	default:
		x.testing = true
		x.net.Renew(name, x.tested)
	}
	return cmp.Or(x.concluded, blame(name, "but not through it", wireGuard+" and "+vxlan, false))
}

func blame(node identity.NodeName, evidence, ports string, final bool) diagnosis {
	return diagnosis{ports: ports, final: final, cause: fmt.Sprintf(
		"%s responds outside the tunnel, %s: %s must be open between the nodes, in both directions",
		node, evidence, ports)}
}
