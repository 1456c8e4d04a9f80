package watch

import (
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/k8s"
	"causeway/lb"
)

// This file copies an exported Service's backends to its derived Service, in the
// tables. Traffic thus follows a rollout even if no EndpointSlice can be written.

// derivedBackends returns the copies of some backends. Their slices are named like the
// EndpointSlices that Mirror writes for them.
func derivedBackends(txn statedb.ReadTxn, cfg *k8s.Config, derived *lb.Service, exported []lb.Backend) []lb.Backend {
	copies := renamed(derived.Name, lb.ExportedBackends(derived, exported))
	return append(copies, ciliumBackends(txn, cfg, derived, exported)...)
}

// renamed makes backends those of another Service, in place.
func renamed(service lb.Name, backends []lb.Backend) []lb.Backend {
	for i, b := range backends {
		b.Service, b.Slice, b.Ports, b.Hints = service, mirrorName(service, b), sortedPorts(b.Ports), nil
		backends[i] = b
	}
	return backends
}

// localService returns the zero value if the Service has no row.
func localService(txn statedb.ReadTxn, cfg *k8s.Config, name lb.Name) lb.Service {
	if row, _, ok := cfg.Tables.Services.Get(txn, cfg.Tables.Services.ByKey(cfg.Cluster+"/"+name.String())); ok {
		return row.Object
	}
	return lb.Service{}
}

// copiesToChange returns the copies that a diff replaces, and their replacements. It must
// run before diff is applied to the Service's own rows.
func copiesToChange(txn statedb.ReadTxn, cfg *k8s.Config, service lb.Name, diff sliceDiff) (old, now []lb.Backend) {
	derived := localService(txn, cfg, lb.DerivedName(service))
	if derived.Annotations[lb.AnnotationExport] == "" {
		return nil, nil
	}
	var before, after []lb.Backend
	for i, b := range slices.Concat(diff.updated, diff.removed) {
		b.Cluster = cfg.Cluster
		b.ClusterID = cfg.ClusterID
		if i < len(diff.updated) {
			after = append(after, b)
		}
		if listed, ok := cfg.Tables.Listed(txn, b); ok {
			before = append(before, listed)
		}
	}
	return derivedBackends(txn, cfg, &derived, before), derivedBackends(txn, cfg, &derived, after)
}

// copyBackendsFor must run before a Service's row is replaced by now, which is the
// zero value for a removal.
func copyBackendsFor(txn statedb.WriteTxn, cfg *k8s.Config, name lb.Name, now lb.Service) error {
	old := localService(txn, cfg, name)
	exported, derived := now.DerivedOf()
	if !derived {
		exported, derived = old.DerivedOf()
	}
	old.Unready = now.Unready
	if !derived || sameService(old, now) {
		return nil
	}
	all := cfg.Tables.ListedFrom(txn, cfg.Cluster, exported)
	return replaceCopies(txn, cfg.Tables, exported, derivedBackends(txn, cfg, &old, all),
		derivedBackends(txn, cfg, &now, all))
}

// replaceCopies must run after the backends of the Service original are written.
func replaceCopies(txn statedb.WriteTxn, t *table.Tables, original lb.Name, before, after []lb.Backend) error {
	if len(before)+len(after) == 0 {
		return nil
	}

	kept := map[string]bool{}
	for _, b := range after {
		kept[table.BackendKey(b)] = true
		if err := table.PutCopy(txn, t, b, original); err != nil {
			return err
		}
	}
	for _, b := range before {
		if !kept[table.BackendKey(b)] {
			if err := table.RemoveBackend(txn, t, b); err != nil {
				return err
			}
		}
	}
	return nil
}
