package serviceapi

import (
	"iter"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/internal/l4"
	"causeway/lb"
)

// In chained mode, kube-proxy or the primary CNI plugin balances the Services that
// are not global. They have no frontends or targets here, which must not read as
// having no backends.

// delegatedKind is the status of such a Service's backends.
const delegatedKind = "delegated"

// delegatedTargets returns the targets that a Service would have if this node
// balanced it. The caller has found none in the table.
func (s *API) delegatedTargets(txn statedb.ReadTxn, name lb.Name) (all []lb.Target) {
	if !s.Node.Chained {
		return nil
	}
	view := lb.ServiceView{Self: s.Node.Cluster, Declared: s.Tables.ServicesNamed(txn, name)}
	if own := view.Of(view.Self); own == nil || own.Global {
		return nil
	}
	for at := range lb.ByAddress(s.Tables.BackendsFrom(txn, view.Self, name)) {
		for _, t := range lb.Targets(view, at...) {
			t.Quarantined = t.Terminating
			if t.Port.Whole() {
				all = append(all, t)
			}
		}
	}
	return all
}

// targetsOf returns a Service's targets, whoever balances it.
func (s *API) targetsOf(txn statedb.ReadTxn, name lb.Name) iter.Seq[lb.Target] {
	for range s.Tables.EachTargetOf(txn, name) {
		return s.Tables.EachTargetOf(txn, name)
	}
	return slices.Values(s.delegatedTargets(txn, name))
}

// delegatedAddresses returns the TCP ports at a Service's cluster IPs. The caller has
// found no frontends.
func (s *API) delegatedAddresses(txn statedb.ReadTxn, name lb.Name) (all []netip.AddrPort) {
	own := lb.ServiceView{Declared: s.Tables.ServicesNamed(txn, name)}.Of(s.Node.Cluster)
	if !s.Node.Chained || own == nil {
		return nil
	}
	for _, ip := range own.ClusterIPs {
		for _, p := range own.Ports {
			if p.Protocol == l4.TCP {
				all = append(all, netip.AddrPortFrom(ip, p.Port))
			}
		}
	}
	return all
}
