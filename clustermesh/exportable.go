package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// backendCheck returns the check that peers apply to this cluster's backends.
func (e *Exporter) backendCheck(read statedb.ReadTxn) func(lb.Backend) error {
	nodes := e.Tables.KnownNodes(read)
	if e.Cluster.ByAddress() {
		return func(b lb.Backend) error { return checkPodBackend(nodes, b) }
	}

	channel := identity.Channel{
		Cluster: e.Cluster.Name, ID: e.Cluster.ID, PodCIDRs: e.Cluster.PodCIDRs, Nodes: nodes,
	}
	return lb.Channel{Channel: channel}.CheckBackend
}

func (e *Exporter) isExternal(read statedb.ReadTxn, b lb.Backend) bool {
	return e.External != nil && e.External.IsExternal(read, b)
}

// Unexportable returns why one of a service's backends cannot be exported, or nil.
// It works on any node, not only the leader.
func (e *Exporter) Unexportable(read statedb.ReadTxn, name lb.Name) error {
	check := e.backendCheck(read)
	for b := range e.Tables.EachBackendFrom(read, e.Cluster.Name, name) {
		err := check(b)
		if e.isExternal(read, b) {
			_, err = e.External.Forwarders(read, b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// omitsBackends reports whether one of a service's slices was published incomplete.
func (x *export) omitsBackends(name lb.Name) bool {
	for slice := range x.shared[name] {
		if it := (item{name, slice}); x.problems[it] != nil || x.external[it] {
			return true
		}
	}
	return false
}
