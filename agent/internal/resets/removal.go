package resets

import (
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
)

// nodeChanged starts an outage for a peer's node that leaves the mesh alive. Its tunnel
// is gone, but neither gossip nor the probes will ever report it.
func (r *Resets) nodeChanged(_ statedb.ReadTxn, n identity.Node, gone bool) error {
	name := n.NodeName()
	switch {
	case r.outages[name] != nil:
		r.changed[name] = struct{}{}
	case gone && n.Cluster != r.cfg.Self.Cluster:
		now := time.Now()
		r.outages[name] = &outage{
			Node: name, Since: now, noticed: now, removed: true,
			Prefixes: slices.Clone(n.PodCIDRs), Timeouts: []time.Duration{lb.DefaultDeadTimeout},
		}
		r.file.dirty = true
	}
	return nil
}

// addressChanged adds the pods of a removed node that has no pod CIDR.
func (r *Resets) addressChanged(_ statedb.ReadTxn, a identity.Address, gone bool) error {
	o := r.outages[identity.NodeName{Cluster: a.Cluster, Node: a.Node}]
	if gone && o != nil && o.removed && a.Endpoint != "" {
		o.Prefixes = append(o.Prefixes, a.Prefix)
	}
	return nil
}

// disconnectGrace lets a former peer's last packets arrive. A connection that gets more
// within the same time again has another path, such as a shared VPC.
const disconnectGrace = 400 * time.Millisecond

// hastenDisconnected lets all timeouts of a former peer's nodes pass, because there is
// no recovery to wait for.
func (r *Resets) hastenDisconnected(read statedb.ReadTxn, now time.Time) {
	peers := r.cfg.Tables.Peers
	for name, o := range r.outages {
		if !o.removed || name.Cluster == r.cfg.Self.Cluster || now.Sub(o.Since) >= lb.MaxDeadTimeout {
			continue
		}
		if _, _, isPeer := peers.Get(read, peers.ByKey(name.Cluster)); !isPeer {
			o.Since = now.Add(-lb.MaxDeadTimeout)
			o.noticed = now.Add(disconnectGrace)
			r.holdUntil = wait.Latest(r.holdUntil, now.Add(2*disconnectGrace))
		}
	}
}
