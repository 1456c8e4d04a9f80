package services

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// tier ranks targets. New connections go to the best tier that a port has. The
// kernel knows only active and quarantined targets, and uses the latter if there
// are no others, so the best tier is active unless it is tierDown.
type tier int

const (
	tierReady       tier = iota
	tierDrained          // in a drained cluster
	tierTerminating      // on a live node
	tierDown             // its node is down
)

func tierOf(t lb.Target) tier {
	switch {
	case t.NodeDown:
		return tierDown
	case t.Terminating:
		return tierTerminating
	case t.Drained:
		return tierDrained
	}
	return tierReady
}

// tierCounts tallies a port's targets by tier, so that one of them can change
// without visiting the others.
type tierCounts struct {
	ready, drained int
	terminating    map[lb.TargetKey]lb.Target
}

func (s *tierCounts) best() tier {
	switch {
	case s.ready > 0:
		return tierReady
	case s.drained > 0:
		return tierDrained
	case len(s.terminating) > 0:
		return tierTerminating
	}
	return tierDown
}

// add adds a target if n is 1, and removes it if n is -1.
func (s *tierCounts) add(t lb.Target, n int) {
	switch of := tierOf(t); {
	case of == tierReady:
		s.ready += n
	case of == tierDrained:
		s.drained += n
	case of == tierTerminating && n < 0:
		delete(s.terminating, t.TargetKey)
	case of == tierTerminating:
		if s.terminating == nil {
			s.terminating = map[lb.TargetKey]lb.Target{}
		}
		s.terminating[t.TargetKey] = t
	}
}

// hintsApply reports whether a target's topology hints count. A cluster drain
// does not change that.
func hintsApply(t lb.Target) bool { return tierOf(t) <= tierDrained }

// putTarget writes a target whose node is down or not, and updates the port's
// other targets if its best tier changes. old is its current row, or nil.
func (w *targetWriter) putTarget(
	txn statedb.WriteTxn, old *table.Row[lb.Target], target lb.Target, down bool,
) error {
	w.udp.onTarget(target.Port)
	s := w.tiers[target.Port]
	if s == nil {
		s = &tierCounts{}
		w.tiers[target.Port] = s
	}
	defer w.pruneTiers(target.Port, s)
	before := s.best()
	had := old != nil
	target.NodeDown = down
	if down {
		w.down[identity.NodeName{Cluster: target.Cluster, Node: target.Node}] = struct{}{}
	}

	was := had && hintsApply(old.Object)
	is := hintsApply(target)
	if !was || !is || old.Object.Hinted != target.Hinted || old.Object.Local != target.Local {
		if was {
			w.countHints(old.Object, -1)
		}
		if is {
			w.countHints(target, 1)
		}
	}

	if had {
		s.add(old.Object, -1)
		w.steering.count(&old.Object, -1)
	}

	w.steering.count(&target, 1)
	s.add(target, 1)
	// Targets that become active are written first. Otherwise the kernel would
	// briefly have none, and use those whose node is down.
	after := s.best()
	if after > before {
		if err := w.quarantineTier(txn, target.Port, after, false); err != nil {
			return err
		}
	}

	target.Quarantined = down || tierOf(target) > after || (tierOf(target) == tierDrained && w.clusters.held)
	if !had || old.Object != target {
		if err := table.Write(txn, w.tables.Targets, table.TargetKey(target), target); err != nil {
			return err
		}
	}

	if after >= before {
		return nil
	}
	return w.quarantineTier(txn, target.Port, before, true)
}

// deleteTarget deletes a target, after activating the next tier if it was the last
// of the best one.
func (w *targetWriter) deleteTarget(txn statedb.WriteTxn, row *table.Row[lb.Target]) error {
	target := row.Object
	w.steering.count(&target, -1)
	w.udp.onTarget(target.Port)
	if s := w.tiers[target.Port]; s != nil {
		defer w.pruneTiers(target.Port, s)
		if hintsApply(target) {
			w.countHints(target, -1)
		}
		before := s.best()
		s.add(target, -1)
		if s.best() > before {
			if err := w.quarantineTier(txn, target.Port, s.best(), false); err != nil {
				return err
			}
		}
	}
	_, _, err := w.tables.Targets.Delete(txn, row)
	return err
}

// quarantineTier quarantines or activates a port's targets of one tier. It runs
// only when the port gains its first better target or loses its last.
func (w *targetWriter) quarantineTier(
	txn statedb.WriteTxn, port lb.PortKey, of tier, quarantined bool,
) error {
	var targets []lb.Target
	switch of {
	case tierTerminating:
		for _, t := range w.tiers[port].terminating {
			targets = append(targets, t)
		}
	case tierDrained: // possibly a whole cluster's, so tierCounts does not copy them
		if w.clusters.held {
			return nil
		}
		for t := range w.tables.EachTargetOf(txn, port.Service) {
			if t.Port == port && tierOf(t) == of {
				targets = append(targets, t)
			}
		}
	}
	for _, t := range targets {
		t.Quarantined = quarantined
		if _, err := table.Put(txn, w.tables.Targets, t, equal); err != nil {
			return err
		}
	}
	return nil
}

// pruneTiers forgets a port that has no target on a live node.
func (w *targetWriter) pruneTiers(port lb.PortKey, counts *tierCounts) {
	if counts.best() == tierDown {
		delete(w.tiers, port)
	}
}

// IsReady reports whether a target is neither terminating nor quarantined.
func IsReady(t lb.Target) bool { return !t.Terminating && !t.Quarantined }
