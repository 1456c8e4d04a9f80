package resets

import (
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// strictPort follows the cluster that a port's strict failover order selects.
type strictPort struct {
	key   lb.PortKey
	order []string
	// frontends, hasRoute and isRouted are the rows that lead to the port.
	frontends          map[lb.FrontendKey]struct{}
	hasRoute, isRouted bool

	// ready has the targets that make a cluster eligible. A drained or terminating one
	// may be a last resort, but that ends no other cluster's connections.
	ready map[string]map[lb.TargetKey]lb.Target
	// changed has the targets that were written since the last update. If stale is set,
	// any may have been.
	changed map[lb.TargetKey]struct{}
	stale   bool
	// external has the clusters of the backends that are on no node. It outlasts their
	// removal, after which no table knows their addresses.
	external map[netip.Addr]string

	// selected is a ready target of the selected cluster, or the zero value.
	selected lb.Target
	// since is when the order last selected that cluster anew.
	since time.Time
	// kernel and proxies schedule the sweeps since then.
	kernel, proxies sweeps
}

func newStrictPort(key lb.PortKey) *strictPort {
	return &strictPort{
		key: key, frontends: map[lb.FrontendKey]struct{}{}, changed: map[lb.TargetKey]struct{}{},
		external: map[netip.Addr]string{}, stale: true,
	}
}

func (p *strictPort) isProxied() bool { return p.hasRoute || p.isRouted }

func (p *strictPort) setOrder(order []string) {
	p.stale = p.stale || !slices.Equal(order, p.order)
	p.order = order
}

// update applies the changed targets, and reports whether connections may have gone
// to a cluster after the one that is now selected. That is so unless a target of that
// cluster has been ready throughout. Comparing the selections would miss a short gap.
func (p *strictPort) update(read statedb.ReadTxn, t *table.Tables) (failback bool) {
	if p.stale {
		p.ready = map[string]map[lb.TargetKey]lb.Target{}
	}
	var steady []string
	for cluster, targets := range p.ready {
		for key := range p.changed {
			delete(targets, key)
		}
		if len(targets) > 0 {
			steady = append(steady, cluster)
		}
	}

	for key := range p.changed {
		if row, _, ok := t.Targets.Get(read, t.Targets.ByKey(table.TargetKey(lb.Target{TargetKey: key}))); ok {
			p.add(row.Object)
		}
	}
	if p.stale {
		for target := range t.EachTargetOf(read, p.key.Service) {
			p.add(target)
		}
	}
	p.changed = map[lb.TargetKey]struct{}{}
	p.stale = false

	p.selected = p.choose()
	return p.selected.Cluster != "" && !slices.Contains(steady, p.selected.Cluster)
}

func (p *strictPort) add(target lb.Target) {
	if target.Port != p.key {
		return
	}
	if target.Node == "" {
		p.external[target.Address] = target.Cluster
	}
	if target.Quarantined || target.Terminating || target.Drained {
		return
	}

	if p.ready[target.Cluster] == nil {
		p.ready[target.Cluster] = map[lb.TargetKey]lb.Target{}
	}
	p.ready[target.Cluster][target.TargetKey] = target
}

// choose returns a ready target of the first cluster that has one. It prefers the
// last choice, whose node is being verified.
func (p *strictPort) choose() lb.Target {
	for _, cluster := range p.order {
		if target, ok := p.ready[cluster][p.selected.TargetKey]; ok {
			return target
		}
		for _, target := range p.ready[cluster] {
			return target
		}
	}
	return lb.Target{}
}

// hasLeft reports whether a cluster comes after the selected one, as unlisted ones do.
// Those before it have failed or are drained, and may finish their work.
func (p *strictPort) hasLeft(cluster string) bool {
	position := slices.Index(p.order, cluster)
	return cluster != "" && (position < 0 || position > slices.Index(p.order, p.selected.Cluster))
}

// clusterOf returns the cluster of one of the port's backends, or "". The backend may
// have been removed, as a demoted database is.
func (p *strictPort) clusterOf(read statedb.ReadTxn, t *table.Tables, own string, backend netip.AddrPort) string {
	key := lb.TargetKey{Port: p.key, Address: backend.Addr(), Number: backend.Port()}
	if row, _, ok := t.Targets.Get(read, t.Targets.ByKey(table.TargetKey(lb.Target{TargetKey: key}))); ok {
		return row.Object.Cluster
	}
	if cluster, ok := p.external[backend.Addr()]; ok {
		return cluster
	}
	return clusterAt(read, t, own, backend.Addr())
}

// clusterAt returns the cluster of a pod's or a node's IP, or "".
func clusterAt(read statedb.ReadTxn, t *table.Tables, own string, ip netip.Addr) string {
	prefix := netip.PrefixFrom(ip, ip.BitLen())
	for node := range t.KnownNodes(read).Overlapping(prefix) {
		return node.Cluster
	}

	clusters := []string{own}
	for peer := range t.Peers.Objects(read) {
		clusters = append(clusters, peer.Name)
	}
	for _, cluster := range clusters {
		key := t.Addresses.Key(identity.Address{Cluster: cluster, Prefix: prefix})
		if _, _, ok := t.Addresses.Get(read, t.Addresses.ByKey(key)); ok {
			return cluster
		}
	}
	return ""
}
