package services

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/cilium/statedb"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// viewer builds the lb.ServiceView of a service on this node.
type viewer struct {
	tables   *table.Tables
	node     *identity.Node
	clusters *clusterState
	steering *steering
	uses     *portUses
	near     map[lb.PortKey]lb.Near // written by targetWriter
	proxied  *proxyDrains           // nil unless enabled

	// localities holds those that are known. Only Run's goroutine uses it.
	localities map[identity.NodeName]identity.Locality
	// zone is the node's topology zone.
	zone atomic.Pointer[string]
	// addresses are the node addresses that serve node ports.
	addresses atomic.Pointer[[]netip.Addr]

	boundaries boundary.Memory
	labels     clusterLabels
	// sharedLabels is a copy of labels.effective for other goroutines.
	sharedLabels atomic.Pointer[lb.Fleet]

	policyFrontends atomic.Bool
	leaveLocalL7    bool
	peerPorts       bool
	maglev          bool
}

// View returns this node's view of a service.
func (b *Deriver) View(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	view := b.views.sharedView(txn, name)
	view.Access = table.AccessOf(b.tables, txn, name)
	if nearest := b.clusters.sharedNearest.Load(); nearest != nil {
		view.Nearest = *nearest
	}
	if labels := b.views.sharedLabels.Load(); labels != nil {
		view.Labels = *labels
	}
	return view
}

// sharedView returns the part of a service's view that any goroutine may read.
func (v *viewer) sharedView(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	view := lb.ServiceView{
		Self: v.node.Cluster, SelfID: uint8(v.node.ClusterID), Node: v.node.Name,
		NodeAddresses: v.nodePortAddresses(),
		GlobalOnly:    v.node.Chained, LeaveLocalL7: v.leaveLocalL7, GlobalExternal: true,
		PeerPorts: v.peerPorts,
		Declared:  v.tables.ServicesNamed(txn, name), PolicyFrontends: v.policyFrontends.Load(),
		Maglev: v.maglev,
	}
	// Without Kubernetes, a Service is stored as global whatever its Namespace says.
	if own := view.Of(view.Self); own != nil && own.Global && v.tables.IsLocalNamespace(txn, view.Self, name.Namespace) {
		own.Global = false
		own.Shared = false
	}

	selector := v.boundaries.Selector(name, &view)
	if table.CheckPrimary(v.tables, txn, &view) != nil {
		selector = lb.NoClusters
	}
	view.Boundary = table.Boundary(v.tables, txn, v.node.NodeName(), selector)
	return view
}

// fullView is sharedView with the state that only Run's goroutine may read: topology
// hints, routes' roles, and the clusters' RTTs and drains.
func (v *viewer) fullView(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	view := v.sharedView(txn, name)
	view.Labels = v.labels.effective
	view.Near, view.Uses, view.Access = v.near, v.uses.of(name), v.uses.access[name]
	view.Peers = v.clusters.peers
	view.Nearest = v.clusters.nearest
	view.Drained = v.clusters.drained
	if slices.ContainsFunc(view.Declared, func(s lb.Service) bool { return s.Global }) {
		view.Unimported = v.clusters.unimported(name.Namespace)
	}

	view.Syncing, view.Proxied = v.clusters.held, v.proxied.portsOf(name)
	v.steering.describe(name, &view)
	view.Distribution = lb.DistributionOf(view)
	if view.Distribution != lb.Anywhere {
		view.InZone = v.inZone
	}
	if zone := v.zone.Load(); zone != nil {
		view.Zone = *zone
	}
	return view
}

// nodePortAddresses returns the addresses that serve node ports. In chained mode
// those are the node's primary ones, because kube-proxy may keep the others closed.
func (v *viewer) nodePortAddresses() []netip.Addr {
	switch {
	case !v.node.Chained:
		return *v.addresses.Load()
	case v.node.OtherAddress.IsValid():
		return []netip.Addr{v.node.Address, v.node.OtherAddress}
	}
	return []netip.Addr{v.node.Address}
}
