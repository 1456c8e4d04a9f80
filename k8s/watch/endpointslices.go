package watch

import (
	"github.com/cilium/statedb"
	"k8s.io/apimachinery/pkg/types"

	"causeway/clustermesh/table"
	"causeway/lb"
)

// endpointSlices syncs EndpointSlices into the backends table. Besides the
// rows, it keeps little more than a hash per endpoint. Source.mu guards it.
type endpointSlices struct {
	*Source
	known    map[types.NamespacedName]knownSlice
	replicas map[lb.Name]replicaCounts
	headless headlessSlices
	// interner interns node names and hints.
	interner interner
	// listed is true after the first listing.
	listed bool
}

func (e *endpointSlices) all(txn statedb.WriteTxn, objects []*wireSlice) error {
	gone := make(map[types.NamespacedName]struct{}, len(e.known))
	for key := range e.known {
		gone[key] = struct{}{}
	}
	e.headless = headlessSlices{}
	for _, object := range objects {
		delete(gone, object.key())
		if err := e.put(txn, object); err != nil {
			return err
		}
	}
	for key := range gone {
		if err := e.remove(txn, key); err != nil {
			return err
		}
	}
	e.listed = true
	return nil
}

func (e *endpointSlices) put(txn statedb.WriteTxn, object *wireSlice) error {
	e.headless.remove(object.key())
	if onlyIfHeadless(object) {
		e.headless.add(object)
	}
	return e.apply(txn, object, e.listed)
}

// apply updates the rows of a slice. It decodes and writes only the endpoints
// that changed, regardless of the size of the slice or service. recent is true if
// the change has just happened.
func (e *endpointSlices) apply(txn statedb.WriteTxn, object *wireSlice, recent bool) error {
	key := object.key()
	service := object.service()
	if onlyIfHeadless(object) && !localService(txn, &e.cfg, service).Headless {
		return e.remove(txn, key)
	}

	old := e.known[key]
	if old.service != service {
		if err := e.remove(txn, key); err != nil {
			return err
		}
		old = knownSlice{service: service}
	}
	if service.Name == "" {
		return nil // belongs to no Service
	}
	now, diff, err := old.read(object, e.interner)
	if err != nil {
		return err
	}
	diff.recent = recent
	return e.write(txn, key, now, diff)
}

func (e *endpointSlices) drop(txn statedb.WriteTxn, object *wireSlice) error {
	e.headless.remove(object.key())
	return e.remove(txn, object.key())
}

func (e *endpointSlices) remove(txn statedb.WriteTxn, key types.NamespacedName) error {
	old := e.known[key]
	var diff sliceDiff
	for _, endpoint := range old.endpoints {
		if endpoint.address.IsValid() {
			diff.removed = append(diff.removed, old.row(endpoint.address, endpoint.part))
		}
	}
	return e.write(txn, key, knownSlice{service: old.service}, diff)
}

// write applies a slice's changes to its rows. Other slices may list the same
// addresses, with the same or different ports; lb.Targets resolves that.
func (e *endpointSlices) write(txn statedb.WriteTxn, key types.NamespacedName, now knownSlice, diff sliceDiff) error {
	t := e.cfg.Tables
	put := table.PutBackend
	if diff.recent {
		put = table.PutRecentBackend
	}

	oldCopies, copies := copiesToChange(txn, &e.cfg, now.service, diff)
	for _, b := range diff.updated {
		b.Cluster = e.cfg.Cluster
		b.ClusterID = e.cfg.ClusterID
		if err := put(txn, t, b); err != nil {
			return err
		}
	}
	for _, b := range diff.removed {
		b.Cluster = e.cfg.Cluster
		if err := table.RemoveBackend(txn, t, b); err != nil {
			return err
		}
	}
	if err := replaceCopies(txn, t, now.service, oldCopies, copies); err != nil {
		return err
	}

	old := e.known[key]
	if len(now.endpoints) == 0 {
		delete(e.known, key)
	} else {
		e.known[key] = now
	}
	return e.recount(txn, old, now)
}
