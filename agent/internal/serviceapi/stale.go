package serviceapi

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
	"causeway/observe/api"
)

// staleBackends returns a Service's stale backends, each once. It omits terminating
// ones, which every rollout leaves for a moment.
func (s *API) staleBackends(txn statedb.ReadTxn, name lb.Name) (all []api.StaleBackend) {
	for _, b := range s.Tables.StaleOf(txn, "", name) {
		if !b.Terminating {
			all = append(all, api.StaleBackend{Cluster: b.Cluster, Address: b.Address, Pod: b.Endpoint, Reason: b.Reason()})
		}
	}
	return slices.Compact(all)
}

// rejectStrangers fails the connections that another pod may have accepted. The targets
// from which they were chosen follow the tables with a delay.
func (s *API) rejectStrangers(name lb.Name, tries []api.Try) {
	txn := s.Tables.DB.ReadTxn()
	for _, b := range s.Tables.StaleOf(txn, "", name) {
		if len(s.Tables.BackendsAt(txn, b.Backend)) > 0 {
			continue // Another slice lists the pod that has the IP.
		}
		for i, t := range tries {
			to, _ := netip.ParseAddrPort(t.Address)
			if t.Error == "" && t.Cluster == b.Cluster && to.Addr() == b.Address {
				tries[i].Error = "it is not pod " + b.Endpoint + ": " + b.Reason()
			}
		}
	}
}
