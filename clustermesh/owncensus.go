package clustermesh

import (
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// maxDeparted covers 256 dual-stack pods, and keeps a marker within lb.MaxValue.
const maxDeparted = 512

// ownCensus is the state from which Own writes this node's table.Census and its sync
// marker.
type ownCensus struct {
	// departed is as in identity.NodeMarker.
	departed []identity.Departure
	// listed is closed once the cluster's EndpointSlices are in the tables.
	listed <-chan struct{}
	// pruning is true from then on, and dirty if the census must be written again.
	pruning, dirty bool
}

// SetDeparted passes the pods that left this node before the agent started, the latest
// last. Once listed is closed, each is announced only while a slice still names it.
// Call it before Run.
func (l *Own) SetDeparted(departed []identity.Departure, listed <-chan struct{}) {
	if l.Node.Chained {
		l.census.departed = departed[max(0, len(departed)-maxDeparted):]
		l.census.listed = listed
	}
}

// censusInputs are the inputs of Own that affect the census.
func (l *Own) censusInputs() []table.Input {
	c := &l.census
	return []table.Input{
		table.When(func() <-chan struct{} { return c.listed }, func(statedb.ReadTxn) error {
			c.dirty = c.dirty || !c.pruning
			c.pruning = true
			c.listed = nil
			return nil
		}),
		table.Each(l.Tables.Stale, func(_ statedb.ReadTxn, s table.StaleBackend, gone bool) error {
			c.dirty = c.dirty || (gone && len(c.departed) > 0 && s.Node == l.Node.Name)
			return nil
		}),
	}
}

// syncCensus must follow a pass over all endpoints, whose addresses it vouches for.
func (l *Own) syncCensus() error {
	c := &l.census
	t := l.Tables
	if !c.dirty {
		return nil
	}
	c.dirty = false

	txn := t.DB.WriteTxn(t.Censuses, t.Backends, t.Stale, t.Publications)
	defer txn.Abort()
	census := table.Census{NodeName: l.Node.NodeName(), Departed: c.departed}
	if err := table.PutCensus(txn, t, census); err != nil {
		return err
	}

	if c.pruning {
		c.departed = stillListed(c.departed, t.StaleOn(txn, l.Node.NodeName()))
		census.Departed = c.departed
		if err := table.PutCensus(txn, t, census); err != nil {
			return err
		}
	}

	// The first marker must wait until the addresses have been compared with etcd's.
	if _, _, marked := t.Publications.Get(txn, t.Publications.ByKey(l.markerKey())); marked {
		if err := l.publishMarker(txn); err != nil {
			return err
		}
	}
	txn.Commit()
	return nil
}

// stillListed returns the departures that are among the stale backends.
func stillListed(departed []identity.Departure, stale []table.StaleBackend) []identity.Departure {
	listed := map[identity.Departure]bool{}
	for _, s := range stale {
		listed[identity.DepartureOf(s.Endpoint, s.Address)] = true
	}
	return slices.DeleteFunc(slices.Clone(departed), func(d identity.Departure) bool {
		return !listed[d]
	})
}

func (l *Own) markerKey() string { return identity.SyncedKey(l.Node.Cluster, l.Node.Name) }

func (l *Own) publishMarker(txn statedb.WriteTxn) error {
	started := identity.Heartbeat{At: time.Unix(0, int64(l.Node.Incarnation)), Node: l.Node.Name}
	marker := identity.NodeMarker{Heartbeat: started, Departed: l.census.departed}
	return l.publish(txn, l.markerKey(), identity.EncodeNodeMarker(marker), true)
}
