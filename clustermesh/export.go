package clustermesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cilium/statedb"
	"golang.org/x/time/rate"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/routing"
)

const (
	// exportOps and exportBytes limit one transaction, well within etcd's
	// limits.
	exportOps   = 100
	exportBytes = 512 << 10
	// exportRate limits transactions per second. exportBurst is large enough
	// for a large cluster's initial export.
	exportRate  = 100
	exportBurst = 20
)

// item identifies the contents of one key: a service or one of its slices.
type item struct {
	service lb.Name
	slice   string // name in the local cluster's rows; empty for the service itself
}

func (i item) key(cluster string) string {
	if i.slice == "" {
		return lb.ServiceKey(cluster, i.service)
	}
	return lb.SliceKey(cluster, i.service, lb.ClusterSliceName(i.slice))
}

// compare orders items for writing. Services come before their slices, which
// are unusable without them.
func (i item) compare(j item) int {
	if (i.slice == "") != (j.slice == "") {
		return strings.Compare(i.slice, j.slice)
	}
	return strings.Compare(i.key(""), j.key(""))
}

// itemOf is the inverse of key. It returns false for a key that no exporter
// writes.
func itemOf(cluster, key string) (item, bool) {
	if rest, ok := strings.CutPrefix(key, lb.ServicesPrefix(cluster)); ok {
		namespace, name, ok := strings.Cut(rest, "/")
		return item{service: lb.Name{Namespace: namespace, Name: name}}, ok && !strings.Contains(name, "/")
	}
	rest, ok := strings.CutPrefix(key, lb.SlicesPrefix(cluster))
	parts := strings.Split(rest, "/")
	if !ok || len(parts) != 3 {
		return item{}, false
	}
	slice, ok := strings.CutPrefix(parts[2], lb.ClusterSliceName(""))
	return item{lb.Name{Namespace: parts[0], Name: parts[1]}, slice}, ok && slice != ""
}

// observation is an item's value as observed in etcd, hashed by hashValue.
type observation struct {
	item
	value uint64
}

// Special hashes: hashAbsent stands for a missing key, and hashUnknown for
// content that must be rewritten in any case.
const (
	hashAbsent  uint64 = 0
	hashUnknown uint64 = math.MaxUint64
)

func hashValue(there bool, value []byte) uint64 {
	if !there {
		return hashAbsent
	}
	return min(max(xxhash.Sum64(value), hashAbsent+1), hashUnknown-1)
}

// export is the leader's publishing state for one term. It is owned by one
// goroutine.
type export struct {
	*Exporter
	fence    kvstore.Condition
	term     uint64
	sequence uint64
	services statedb.ChangeIterator[*table.Row[lb.Service]]
	backends statedb.ChangeIterator[*table.Row[lb.Backend]]
	routes   statedb.ChangeIterator[*table.Row[*routing.Route]]
	access   routing.AccessRows
	limit    *rate.Limiter // limits transactions

	// shared holds the slice names of each service whose backends are shared.
	shared map[lb.Name]map[string]struct{}
	// dirty holds the items that may differ between the tables and etcd.
	dirty map[item]struct{}
	// stored holds the content hash, without the version, of each item that is
	// or may be in etcd.
	stored map[item]uint64
	// written holds the hashes of this agent's writes that the watch has not
	// delivered yet, oldest first.
	written map[item][]uint64
	// problems explains why items are unpublished or incomplete.
	problems map[item]error
	// external holds the slices that have external backends, with true if one of
	// those has no forwarder. They are rebuilt once forwardersChanged is closed.
	external          map[item]bool
	forwardersChanged <-chan struct{}
	// reflagged holds the services whose Unexported may have changed in a flush.
	reflagged []lb.Name
	// gossiped holds the content hash of slices sent by gossip, or hashUnknown if
	// another agent sent them. etcd does not have them yet, so a newer version
	// is written in any case.
	gossiped map[item]uint64
	// compared is true if stored reflects a current listing of etcd, and everListed
	// if etcd was ever listed. marked is true if the sync marker was written
	// after the last listing.
	compared, everListed, marked bool
	// acting is true if the agent was not elected, and only gossips.
	acting bool
}

// maxWritten limits the hashes in export.written per item. A write whose hash
// was dropped is taken for another writer's, and the item is rewritten.
const maxWritten = 16

func newExport(e *Exporter, revision int64, term uint64) (*export, error) {
	x := &export{
		Exporter: e, fence: kvstore.Condition{Key: leaderKey, Revision: revision}, term: term,
		limit: rate.NewLimiter(exportRate, exportBurst), access: routing.AccessRows{},
		shared: map[lb.Name]map[string]struct{}{}, dirty: map[item]struct{}{},
		stored:  map[item]uint64{},
		written: map[item][]uint64{}, gossiped: map[item]uint64{}, problems: map[item]error{},
		external: map[item]bool{},
	}
	for _, it := range e.unsettled() {
		x.gossiped[it] = hashUnknown
		x.dirty[it] = struct{}{}
	}

	t := e.Tables
	txn := t.DB.WriteTxn(t.Services, t.Backends, t.GatewayRoutes)
	defer txn.Abort()
	var err error
	if x.services, err = t.Services.Changes(txn); err != nil {
		return nil, err
	}
	if x.backends, err = t.Backends.Changes(txn); err != nil {
		return nil, err
	}
	if x.routes, err = t.GatewayRoutes.Changes(txn); err != nil {
		return nil, err
	}
	txn.Commit()
	return x, nil
}

func (x *export) close() {
	x.services.Close()
	x.backends.Close()
	x.routes.Close()
}

// tableWatches holds channels that are closed when the tables change.
type tableWatches struct{ services, backends, routes <-chan struct{} }

// step updates etcd to match the tables. It returns channels that are closed
// when the tables change again.
func (x *export) step(ctx context.Context) (more tableWatches, err error) {
	seen, relisted := x.takeObservations()
	if relisted {
		x.compared = false
	}

	for _, s := range seen {
		x.observe(s)
	}

	more = x.collectChanges()
	if err := available(x.Store); err != nil {
		return more, errors.Join(err, x.gossipSlices(ctx))
	}

	if !x.compared {
		if err := x.compare(ctx); err != nil {
			return more, err
		}
	}

	if err := x.flush(ctx); err != nil {
		return more, err
	}

	// The marker tells readers that the export is complete, so it follows the flush.
	if x.marked {
		return more, nil
	}

	beat := encodeServicesMarker(x.Node, x.term, time.Now())
	err = x.write(ctx, []kvstore.Op{{
		Kind: kvstore.OpPut, Key: identity.SyncedKey(x.Cluster.Name, identity.ServicesMark),
		Value: beat,
	}})
	x.marked = err == nil
	return more, err
}

// collectChanges marks the items that have changed in the tables as dirty.
func (x *export) collectChanges() tableWatches {
	if x.External != nil && (x.forwardersChanged == nil || wait.IsClosed(x.forwardersChanged)) {
		x.forwardersChanged = x.External.Changed()
		for it := range x.external {
			x.dirty[it] = struct{}{}
		}
	}

	read := x.Tables.DB.ReadTxn()
	services, moreServices := x.services.Next(read)
	for change := range services {
		if s := change.Object.Object; s.Cluster == x.Cluster.Name {
			x.dirty[item{service: s.Name}] = struct{}{}
			x.setShared(read, s.Name, !change.Deleted && s.Global && s.Shared)
		}
	}

	backends, moreBackends := x.backends.Next(read)
	for change := range backends {
		if b := change.Object.Object; b.Cluster == x.Cluster.Name {
			x.markMoved(read, b)
		}
	}

	routes, moreRoutes := x.routes.Next(read)
	for change := range routes {
		for _, name := range x.access.Update(change.Object.Object, change.Deleted) {
			x.dirty[item{service: name}] = struct{}{}
			x.dirty[item{service: lb.DerivedName(name)}] = struct{}{}
		}
	}
	return tableWatches{moreServices, moreBackends, moreRoutes}
}

// setShared starts or stops publishing a service's backends.
func (x *export) setShared(read statedb.ReadTxn, name lb.Name, shared bool) {
	were, was := x.shared[name]
	switch {
	case shared && !was:
		x.shared[name] = map[string]struct{}{}
		for _, b := range x.Tables.BackendsFrom(read, x.Cluster.Name, name) {
			x.markDirty(b)
		}
	case !shared && was:
		for slice := range were {
			x.dirty[item{name, slice}] = struct{}{}
		}
		delete(x.shared, name)
	}
}

// markMoved marks a changed backend's slice as dirty, along with other slices that
// contain its address, because a different one may now export it.
func (x *export) markMoved(read statedb.ReadTxn, b lb.Backend) {
	if _, shared := x.shared[b.Service]; !shared {
		return
	}
	x.markDirty(b)
	for _, other := range x.Tables.BackendsAt(read, b) {
		x.markDirty(other)
	}
}

// markDirty marks a slice of a shared service as dirty.
func (x *export) markDirty(b lb.Backend) {
	x.shared[b.Service][b.Slice] = struct{}{}
	x.dirty[item{b.Service, b.Slice}] = struct{}{}
}

// observe handles an item observed in etcd. A value that this agent did not write
// is marked dirty, so that it is restored.
func (x *export) observe(s observation) {
	// The watch returns this agent's own writes in order, so earlier ones are past too.
	if i := slices.Index(x.written[s.item], s.value); i >= 0 {
		x.written[s.item] = x.written[s.item][i+1:]
		if len(x.written[s.item]) == 0 {
			delete(x.written, s.item)
		}
		return
	}

	if s.value == hashAbsent {
		delete(x.stored, s.item)
	} else {
		x.stored[s.item] = hashUnknown
	}

	x.dirty[s.item] = struct{}{}
	if x.compared {
		x.Log.Warn("an exported entry was modified externally; restoring it", "key", s.key(x.Cluster.Name))
	}
}

// compare lists the exported keys in etcd and marks all items as dirty.
func (x *export) compare(ctx context.Context) error {
	stored := map[item]uint64{}
	for _, prefix := range []string{lb.ServicesPrefix(x.Cluster.Name), lb.SlicesPrefix(x.Cluster.Name)} {
		entries, err := x.Store.List(ctx, prefix)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if it, ok := itemOf(x.Cluster.Name, e.Key); ok {
				stored[it] = contentOf(e)
				x.dirty[it] = struct{}{}
			}
		}
	}

	for row := range x.Tables.Services.Prefix(x.Tables.DB.ReadTxn(), x.Tables.Services.ByKey(x.Cluster.Name+"/")) {
		x.dirty[item{service: row.Object.Name}] = struct{}{}
	}

	for name, known := range x.shared {
		for slice := range known {
			x.dirty[item{name, slice}] = struct{}{}
		}
	}

	x.stored = stored
	x.compared = true
	x.everListed = true
	x.marked = false
	return nil
}

// contentOf returns the content hash of a stored entry.
func contentOf(e kvstore.Entry) uint64 {
	if !lb.OfClusterKey(e.Key) {
		return hashValue(true, e.Value)
	}
	slice, err := lb.DecodeSlice(e.Key, e.Value)
	if err != nil {
		return hashUnknown
	}
	return contentOfSlice(slice)
}

func contentOfSlice(s lb.Slice) uint64 {
	s.Incarnation = 0
	s.Sequence = 0
	value, err := json.Marshal(s)
	if err != nil {
		panic("clustermesh: a slice does not marshal: " + err.Error())
	}
	return hashValue(true, value)
}

// flush writes the dirty items that differ from etcd. Puts come first, services
// before their slices, and deletions follow in reverse order. Readers therefore
// never see a slice without its service, or miss a backend that moves between
// slices.
func (x *export) flush(ctx context.Context) error {
	var puts, deletes []item
	read := x.Tables.DB.ReadTxn()
	for it := range x.dirty {
		if x.wanted(read, it) {
			puts = append(puts, it)
		} else {
			deletes = append(deletes, it)
		}
	}

	slices.SortFunc(puts, item.compare)
	slices.SortFunc(deletes, func(a, b item) int { return b.compare(a) })
	var batch exportBatch
	for _, it := range append(puts, deletes...) {
		if batch.full() {
			if err := x.writeBatch(ctx, &batch); err != nil {
				return err
			}
		}
		x.add(read, it, &batch)
	}

	if err := x.writeBatch(ctx, &batch); err != nil || len(x.reflagged) == 0 {
		return err
	}

	// A Service's entry says whether backends were omitted, and that may have changed.
	for _, name := range x.reflagged {
		x.dirty[item{service: name}] = struct{}{}
	}
	x.reflagged = nil
	return x.flush(ctx)
}

// gossipSlices sends the dirty slices by gossip while etcd is unavailable.
func (x *export) gossipSlices(ctx context.Context) error {
	if !x.everListed && !x.acting {
		return nil // without a listing, every slice would look new
	}

	read := x.Tables.DB.ReadTxn()
	for it := range x.dirty {
		if it.slice == "" {
			continue // gossip does not carry services
		}
		value, content, err := x.build(read, it)
		if x.acting {
			delete(x.dirty, it)
			// An agent that started without etcd may not know the backends' nodes.
			if err != nil && !x.election.known {
				continue
			}
		}

		// Peers have the content that was last gossiped, or else the one in etcd.
		last, gossiped := x.gossiped[it]
		peersHaveIt := (gossiped && last == content) || (!gossiped && x.isStored(it, content))
		if peersHaveIt {
			continue
		}
		if err := x.limit.Wait(ctx); err != nil {
			return err
		}
		if value == nil {
			x.sequence++
		}
		x.gossiped[it] = content
		x.gossip(it, News{
			Node: x.Node, Key: it.key(x.Cluster.Name),
			Incarnation: x.term, Sequence: x.sequence, Withdrawn: value == nil, Value: value,
		})
	}
	return nil
}

// isStored reports whether etcd has the given content for an item.
func (x *export) isStored(it item, content uint64) bool {
	return x.stored[it] == content // a missing item yields hashAbsent
}

// wanted reports whether an item should be published.
func (x *export) wanted(read statedb.ReadTxn, it item) bool {
	t := x.Tables
	if it.slice == "" {
		row, _, ok := t.Services.Get(read, t.Services.ByKey(x.Cluster.Name+"/"+it.service.String()))
		return ok && row.Object.Global
	}
	known, shared := x.shared[it.service]
	ok := t.HasSlice(read, x.Cluster.Name, it.service, it.slice)
	if !ok {
		delete(known, it.slice)
	}
	return shared && ok
}

// exportBatch accumulates one transaction.
type exportBatch struct {
	ops      []kvstore.Op
	items    []item
	contents []uint64
	bytes    int
}

func (b *exportBatch) full() bool { return len(b.ops) >= exportOps || b.bytes >= exportBytes }

// add adds an item to the batch if it differs from etcd.
func (x *export) add(read statedb.ReadTxn, it item, batch *exportBatch) {
	value, content, err := x.build(read, it)
	if it.slice != "" && (err != nil) != (x.problems[it] != nil) {
		x.reflagged = append(x.reflagged, it.service)
	}
	if err != nil {
		x.problems[it] = err
	} else {
		delete(x.problems, it)
	}

	if _, gossiped := x.gossiped[it]; !gossiped && x.isStored(it, content) {
		delete(x.dirty, it)
		return
	}

	op := kvstore.Op{Kind: kvstore.OpDelete, Key: it.key(x.Cluster.Name)}
	if value != nil {
		op.Kind = kvstore.OpPut
		op.Value = value
	}

	batch.ops = append(batch.ops, op)
	batch.items = append(batch.items, it)
	batch.contents = append(batch.contents, content)
	batch.bytes += len(op.Key) + len(value)
}

// build returns an item's value and content hash. The value is nil if the item
// should not be stored. The error explains any omission.
func (x *export) build(read statedb.ReadTxn, it item) (value []byte, content uint64, err error) {
	if !x.wanted(read, it) {
		x.forwarded(read, it, nil)
		return nil, hashAbsent, nil
	}

	t := x.Tables
	if it.slice != "" {
		return x.buildSlice(read, it)
	}

	row, _, _ := t.Services.Get(read, t.Services.ByKey(x.Cluster.Name+"/"+it.service.String()))
	service := row.Object.Exported().WithControls(func(name lb.Name) lb.Access {
		return table.AccessOf(t, read, name)
	})
	service.Unexported = x.omitsBackends(it.service)
	if err := lb.CheckService(service); err != nil {
		return nil, hashAbsent, fmt.Errorf("cannot export service %s: %w", it.service, err)
	}
	value = lb.EncodeService(service)
	return value, hashValue(true, value), nil
}

// buildSlice omits backends that would make peers reject the whole slice.
func (x *export) buildSlice(
	read statedb.ReadTxn, it item,
) (value []byte, content uint64, left error) {
	t := x.Tables
	check := x.backendCheck(read)
	var backends, external []lb.Backend
	for _, b := range t.BackendsIn(read, x.Cluster.Name, it.service, it.slice) {
		if !b.Speaks(t.BackendsAt(read, b)) {
			continue
		}
		if x.isExternal(read, b) {
			external = append(external, b)
			continue
		}
		if err := check(b); err != nil {
			left = fmt.Errorf("cannot export a backend of service %s: %w", it.service, err)
			continue
		}
		backends = append(backends, b)
	}

	forwarders := x.forwarded(read, it, external)
	if len(external) == 0 && x.mayBeHostPods(read, backends) {
		x.external[it] = false
	}

	backends = append(backends, forwarders...)
	if len(backends) == 0 {
		return nil, hashAbsent, left
	}

	slice, err := lb.ClusterSlice(backends)
	if err == nil {
		content = contentOfSlice(slice)
		x.sequence++
		slice.Incarnation = x.term
		slice.Sequence = x.sequence
		err = lb.CheckSlice(slice)
	}

	if err != nil {
		return nil, hashAbsent, fmt.Errorf("cannot export the backends of service %s: %w",
			it.service, err)
	}
	return lb.EncodeSlice(slice), content, left
}

// writeBatch commits the batch and records the resulting contents of etcd.
func (x *export) writeBatch(ctx context.Context, batch *exportBatch) error {
	if len(batch.ops) == 0 {
		return nil
	}
	if err := x.limit.Wait(ctx); err != nil {
		return err
	}

	// Remember the values, so that observe does not take them for another writer's.
	for i, it := range batch.items {
		hashes := append(x.written[it], hashValue(batch.ops[i].Kind == kvstore.OpPut, batch.ops[i].Value))
		x.written[it] = hashes[max(0, len(hashes)-maxWritten):]
	}

	err := x.writeOrGossip(ctx, batch)
	for i, it := range batch.items {
		switch {
		case err != nil:
			x.stored[it] = hashUnknown // it may have been written
		case batch.ops[i].Kind == kvstore.OpPut:
			x.stored[it] = batch.contents[i]
		default:
			delete(x.stored, it)
		}
		if err == nil {
			delete(x.dirty, it)
			delete(x.gossiped, it)
			x.markSettled(it)
		}
	}

	*batch = exportBatch{}
	return err
}

// write commits one transaction, provided that this agent is still the leader.
func (x *export) write(ctx context.Context, ops []kvstore.Op) error {
	err := x.Store.Txn(ctx, []kvstore.Condition{x.fence}, ops)
	if errors.Is(err, kvstore.ErrConflict) {
		return errDeposed
	}
	return err
}

// problem describes the items that could not be published, or returns nil if
// there are none.
func (x *export) problem() error {
	if len(x.problems) == 0 {
		return nil
	}
	first := slices.SortedFunc(maps.Keys(x.problems), item.compare)[0]
	if len(x.problems) == 1 {
		return x.problems[first]
	}
	return fmt.Errorf("%w (and %d more)", x.problems[first], len(x.problems)-1)
}
