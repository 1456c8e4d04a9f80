package clustermesh

import (
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
)

// ExternalBackends tells how peers reach this cluster's backends outside the pod network.
type ExternalBackends interface {
	// IsExternal reports whether a local backend is one of them.
	IsExternal(statedb.ReadTxn, lb.Backend) bool
	// Forwarders returns the backends to publish in its place, or why there are none.
	Forwarders(statedb.ReadTxn, lb.Backend) ([]lb.Backend, error)
	// Changed returns a channel that is closed when those results may have changed.
	Changed() <-chan struct{}
}

// forwarded returns the forwarders of a slice's external backends.
func (x *export) forwarded(
	read statedb.ReadTxn, it item, external []lb.Backend,
) (forwarders []lb.Backend) {
	omits := false
	for _, b := range external {
		found, err := x.External.Forwarders(read, b)
		forwarders = append(forwarders, found...)
		omits = omits || err != nil
	}

	if omits != x.external[it] {
		x.reflagged = append(x.reflagged, it.service)
	}

	x.external[it] = omits
	if len(external) == 0 {
		delete(x.external, it)
	}
	return forwarders
}

// mayBeHostPods reports whether a backend may turn out to have its node's IP. A
// host-network pod can be ready before its node's agent.
func (x *export) mayBeHostPods(read statedb.ReadTxn, backends []lb.Backend) bool {
	nodes := x.Tables.Nodes
	return x.Cluster.ByAddress() && slices.ContainsFunc(backends, func(b lb.Backend) bool {
		_, _, known := nodes.Get(read, nodes.ByKey(b.Cluster+"/"+b.Node))
		return !known
	})
}

// slicesOf returns this node's slices of a service in a cluster without Kubernetes:
// those of its pods, the manual ones, which every node derives for itself, and those
// of its forwarders.
func (l *Own) slicesOf(read statedb.ReadTxn, s lb.Service) []lb.Slice {
	if exported, derived := s.DerivedOf(); derived && !l.isOpen(read, exported) {
		return nil
	}

	previous := l.slices[s.Name]
	ofPods := slices.DeleteFunc(slices.Clone(previous), func(s lb.Slice) bool {
		return s.OnlyForPeers()
	})
	all := lb.SlicesFor(l.Node.Name, s, l.endpointViews(read, s), ofPods)
	for i, manual := range s.Slices {
		slice := manual.Of(&s)
		all = append(all, slice)
		if !s.Shared || l.External == nil {
			continue
		}
		if own := l.forwardersOf(slice); len(own) > 0 {
			all = append(all, lb.ForwardedSlice(l.Node.Name, &s, i, own, previous))
		}
	}
	return all
}

// isOpen reports whether peers may use a local Service's backends without an access
// control. Only then may they use them under another name.
func (l *Own) isOpen(read statedb.ReadTxn, name lb.Name) bool {
	row, _, ok := l.Tables.Services.Get(read, l.Tables.Services.ByKey(l.Node.Cluster+"/"+name.String()))
	return ok && row.Object.Shared && !row.Object.HasControls()
}

func (l *Own) forwardersOf(slice lb.Slice) (own []lb.SliceBackend) {
	read := l.Tables.DB.ReadTxn() // It has the addresses that the current pass has written.
	for _, b := range slice.Rows() {
		forwarders, _ := l.External.Forwarders(read, b) // The status has the error.
		for _, f := range forwarders {
			if f.Node == l.Node.Name {
				own = append(own, lb.SliceBackend{
					Address: f.Address, Endpoint: f.Endpoint, Terminating: f.Terminating,
					Hostname: f.Hostname,
				})
			}
		}
	}
	return own
}

// forwardersChanged is an input of Own, with markManual.
func (l *Own) forwardersChanged() <-chan struct{} {
	if l.External == nil || l.Kubernetes {
		return nil
	}
	return l.External.Changed()
}

func (l *Own) markManual(statedb.ReadTxn) error {
	for name, held := range l.slices {
		if slices.ContainsFunc(held, func(s lb.Slice) bool { return s.OfCluster() }) {
			l.dirty[name] = struct{}{}
		}
	}
	return nil
}
