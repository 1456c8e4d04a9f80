package services

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// targetWriter writes the targets table, and keeps the counts by port that decide
// which targets are active.
type targetWriter struct {
	tables   *table.Tables
	node     *identity.Node
	clusters *clusterState
	steering *steering
	udp      *udpGateways

	// tiers covers the ports that have a target that is not down.
	tiers map[lb.PortKey]*tierCounts
	// hints counts the topology hints of the local cluster's ready targets, by
	// port. near holds the ports for which hints select a subset, and
	// hintsChanged the services for which that selection has changed.
	hints        map[lb.PortKey]*lb.HintCount
	near         map[lb.PortKey]lb.Near
	hintsChanged map[lb.Name]struct{}
	// down has the nodes that may have a target with NodeDown.
	down map[identity.NodeName]struct{}
}

// syncQuarantine updates the targets on a node to match its liveness. Its cost is
// proportional to the node's backends, regardless of the size of their
// services.
func (w *targetWriter) syncQuarantine(txn statedb.WriteTxn, node identity.NodeName) error {
	down := w.tables.Quarantined(txn, node)
	if _, was := w.down[node]; !down && !was {
		return nil
	}

	if !down {
		delete(w.down, node)
	}

	targets := w.tables.Targets
	for _, row := range w.tables.TargetsAt(txn, node) {
		if row.Object.NodeDown == down || isDerived(row.Object.Port.Service) {
			continue
		}
		// An earlier write may have changed the quarantine of this row's tier.
		row, _, _ = targets.Get(txn, targets.ByKey(table.TargetKey(row.Object)))
		if err := w.putTarget(txn, row, row.Object, down); err != nil {
			return err
		}
	}
	return nil
}

// putTargets writes the targets of backends, which are grouped by cluster and
// address, and returns their keys. fresh means that the table has none of them.
//
// A local EndpointSlice may list a pod that a peer exports too. The peer's entry
// wins, because it names the node whose failure takes the pod out of service.
func (w *targetWriter) putTargets(
	txn statedb.WriteTxn, view lb.ServiceView, backends []lb.Backend, fresh bool,
) (map[string]struct{}, error) {
	want := make(map[string]struct{}, len(backends))

	// The first target with a key wins, so the peers' backends go first.
	for _, local := range []bool{false, true} {
		for at := range lb.ByAddress(backends) {
			if (at[0].Cluster == w.node.Cluster) != local {
				continue
			}
			for _, target := range lb.Targets(view, at...) {
				key := table.TargetKey(target)
				if _, taken := want[key]; taken {
					continue
				}
				want[key] = struct{}{}
				var old *table.Row[lb.Target]
				if !fresh {
					old, _, _ = w.tables.Targets.Get(txn, w.tables.Targets.ByKey(key))
				}
				down := w.tables.Quarantined(txn, identity.NodeName{Cluster: target.Cluster, Node: target.Node})
				if err := w.putTarget(txn, old, target, down); err != nil {
					return nil, err
				}
			}
		}
	}
	return want, nil
}

func (w *targetWriter) hasTargets(txn statedb.ReadTxn, name lb.Name) bool {
	for range w.tables.EachTargetOf(txn, name) {
		return true
	}
	return false
}

// syncBackend updates the targets at the address of a changed or deleted backend.
func (w *targetWriter) syncBackend(
	txn statedb.WriteTxn, view lb.ServiceView, backend lb.Backend,
) error {
	t := w.tables
	var all []lb.Backend
	for _, declared := range view.Declared {
		in := backend
		in.Cluster = declared.Cluster
		all = append(all, t.BackendsAt(txn, in)...)
	}
	want, err := w.putTargets(txn, view, all, false)
	if err != nil {
		return err
	}
	return w.pruneTargets(txn, t.TargetsOfBackend(txn, backend), want)
}

// pruneTargets deletes the targets that are not wanted.
func (w *targetWriter) pruneTargets(
	txn statedb.WriteTxn, have []*table.Row[lb.Target], want map[string]struct{},
) error {
	for _, row := range have {
		if _, ok := want[table.TargetKey(row.Object)]; ok {
			continue
		}
		if err := w.deleteTarget(txn, row); err != nil {
			return err
		}
	}
	return nil
}

func equal[T comparable](a, b T) bool { return a == b }

// replaceTargets replaces a synthetic service's targets. Their quarantine follows
// from their sources', so they bypass putTarget.
func (w *targetWriter) replaceTargets(
	txn statedb.WriteTxn, name lb.Name, targets []lb.Target,
) error {
	t := w.tables
	want := map[lb.TargetKey]bool{}
	for _, target := range targets {
		if target.Cluster == "" {
			target.Cluster = w.node.Cluster
			target.ClusterID = uint8(w.node.ClusterID)
		}
		want[target.TargetKey] = true
		if _, err := table.Put(txn, t.Targets, target, equal); err != nil {
			return err
		}
	}

	for _, row := range t.TargetsOf(txn, name) {
		if want[row.Object.TargetKey] {
			continue
		}
		if _, _, err := t.Targets.Delete(txn, row); err != nil {
			return err
		}
	}
	return nil
}
