package path

import (
	"net/netip"
	"os"
	"slices"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/gossip"
	"causeway/datapath"
	"causeway/identity"
)

// proxyGrace is how long a node keeps its Gateway addresses while its proxy is
// restarted. New connections wait in the backlog meanwhile.
const proxyGrace = 3 * time.Second

// condition holds the inputs of this node's readiness.
type condition struct {
	// electing is true if the tables have the cluster's nodes, Services and rows,
	// and peersSynced if they have all peers' backends too.
	electing, peersSynced bool
	// failed is true if the Gateways' routes or rules could not all be written.
	failed bool
	// excluded is true if the node should announce only what no other can.
	excluded bool
	// serving is true if a gateway proxy has its configuration, and listening if
	// the kernel accepts connections for one.
	serving, listening bool
	links              []datapath.Link
}

// readiness derives the addresses that this node can serve. It does no I/O.
type readiness struct {
	// resumed is true if the kernel has an earlier agent's announcements.
	resumed bool
	// peersSynced stays true, so that a new peer moves no address.
	peersSynced bool
	// proxyUp is true if the proxy serves, or is expected back by proxyDeadline.
	proxyUp       bool
	proxyDeadline time.Time
	// subnets holds those that the node has had, the most recent first. An
	// interface that is set down loses its IPv6 addresses.
	subnets []netip.Prefix
}

// update returns the readiness, and when it changes by itself, or the zero time.
func (r *readiness) update(c condition, now time.Time) (out gossip.Readiness, again time.Time) {
	r.updateProxy(c, now)
	r.peersSynced = r.peersSynced || (c.electing && c.peersSynced)
	switch {
	case c.electing && r.peersSynced && !c.excluded:
		out.Services = gossip.ReadyToServe
	case c.electing:
		out.Services = gossip.ReadyInPart
	case r.resumed:
		out.Services = gossip.ReadyToKeep
	}
	switch {
	case !r.proxyUp:
	case c.failed:
		out.Gateways = min(out.Services, gossip.ReadyInPart)
	default:
		out.Gateways = out.Services
	}
	out.Down, out.Offline = r.lostSubnets(c.links)
	return out, r.proxyDeadline
}

func (r *readiness) updateProxy(c condition, now time.Time) {
	if !c.serving && r.proxyDeadline.IsZero() {
		r.proxyDeadline = now.Add(proxyGrace)
	}
	r.proxyUp = c.listening && (c.serving || (r.proxyUp && now.Before(r.proxyDeadline)))
	if c.serving || !r.proxyUp {
		r.proxyDeadline = time.Time{}
	}
}

// lostSubnets returns the subnets without a running link, and whether no link runs.
func (r *readiness) lostSubnets(links []datapath.Link) (down []netip.Prefix, offline bool) {
	running := slices.DeleteFunc(slices.Clone(links), func(l datapath.Link) bool { return !l.Running })
	current := (&datapath.Attachment{Links: links}).Subnets()
	r.subnets = slices.DeleteFunc(r.subnets, func(p netip.Prefix) bool { return slices.Contains(current, p) })
	r.subnets = append(current, r.subnets...)
	r.subnets = r.subnets[:min(len(r.subnets), identity.MaxSubnets)]
	for _, p := range r.subnets {
		if !slices.ContainsFunc(running, func(l datapath.Link) bool {
			return slices.ContainsFunc(l.Subnets, p.Overlaps)
		}) {
			down = append(down, p)
		}
	}
	return down, len(running) == 0
}

// waitMarker is a file that exists until the node has read all peers after a
// reboot. It lets a restarted agent report the same level as its predecessor.
type waitMarker string

func (m waitMarker) exists() bool {
	_, err := os.Stat(string(m))
	return err == nil
}

func (m waitMarker) set(waiting bool) error {
	return statefile.Mark(string(m), waiting)
}
