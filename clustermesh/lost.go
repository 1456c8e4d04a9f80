package clustermesh

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
)

// When etcd loses its data, the missing entries stay in the tables as orphans,
// because their owners usually still run. An orphan goes when its owner has
// published without it, when a new machine shows that the owner is gone, or when
// the owner is forgotten.

const (
	// orphanGrace is how long a node's missing entries are kept after it has published
	// again, so that entries still being written are not taken for deleted.
	orphanGrace = 30 * time.Second
	// orphanLease is how long a node has to return to a working etcd. Its lease would
	// have lasted as long.
	orphanLease = 15 * time.Minute
)

// dataLoss tracks a Follower's orphans.
type dataLoss struct {
	f       *Follower
	orphans map[string]struct{}
	// inherited has the previous agent's orphans, until the first listing.
	inherited map[string]bool
	// byNode has the keys with rows of each node, and dns those of DNS documents. They
	// may have been published again since.
	byNode map[string][]string
	dns    []string
	// missing holds the nodes that have not been accepted again.
	missing map[string]bool
	// machines holds the nodes from before the loss that are not known to be gone.
	// rebuiltAt is when the last of them went: nobody is left to republish anything.
	machines  map[string]bool
	rebuiltAt time.Time
	// replaced lists the nodes that the current listing has replaced.
	replaced []string
	// unusableAt is when etcd was last seen unreachable or without its cluster entry.
	unusableAt time.Time
	// sweptAt is the time of the last search for unused identities.
	sweptAt time.Time
}

func newDataLoss(f *Follower) *dataLoss {
	return &dataLoss{
		f: f, orphans: map[string]struct{}{}, inherited: map[string]bool{},
		byNode:  map[string][]string{},
		missing: map[string]bool{},
	}
}

// savedRevision returns the revision for the journal. It is negative while there
// are orphans, so that the next agent need not read the journal to find none.
func (l *dataLoss) savedRevision() int64 {
	if len(l.orphans)+len(l.inherited) > 0 {
		return -max(1, l.f.revision)
	}
	return l.f.revision
}

// detect reports whether etcd was wiped or restored: its revision went back, or the
// cluster entry was deleted. It runs before the batch is applied, because the result
// determines how deletions are handled.
func (l *dataLoss) detect(batch kvstore.Batch) bool {
	f := l.f
	lost := batch.Listed && batch.Revision < f.revision
	f.revision = batch.Revision
	for _, ev := range batch.Events {
		if ev.Key == identity.ClusterKey && ev.Kind == kvstore.EventDelete && f.scope.info != nil {
			lost = true
			f.scope.info = nil
		}
	}

	if !lost && len(l.inherited) == 0 {
		return false
	}

	f.Log.Warn("etcd was wiped or restored; keeping missing entries until their owners republish them",
		"cluster", f.Cluster, "entries", len(f.accepted))
	clear(f.markers)
	l.machines = map[string]bool{}
	l.rebuiltAt = time.Time{}
	l.unusableAt = time.Now()
	for row := range f.Tables.Nodes.Prefix(f.Tables.DB.ReadTxn(), f.Tables.Nodes.ByKey(f.Cluster+"/")) {
		l.machines[row.Object.Name] = true
	}
	return lost
}

// matters reports whether a lost key is worth keeping. Reservations and the
// allocator's keys have no rows, and their owners may not need them again.
func (l *dataLoss) matters(key string) bool {
	rest, _ := strings.CutPrefix(key, identity.IdentitiesPrefix(l.f.Cluster))
	return l.f.hasRows(key) && !isReservation(key) &&
		!strings.HasPrefix(rest, "refs/") && !strings.HasPrefix(rest, "labels/")
}

// keep makes an entry an orphan.
func (l *dataLoss) keep(txn statedb.ReadTxn, key string) {
	f := l.f
	l.orphans[key] = struct{}{}
	f.Journal.Put(lostPrefix+key, nil)
	if node, owned := f.scope.ownerNode(key); owned {
		l.byNode[node] = append(l.byNode[node], key)
		if key == identity.NodeKey(f.Cluster, node) {
			l.missing[node] = true
			f.changed = true // a rejected node may take its place now
		}
	}

	for _, b := range l.clusterBackends(txn, key) {
		l.byNode[b.Node] = append(l.byNode[b.Node], key)
	}

	path, isDNS := strings.CutPrefix(key, globaldns.DocumentsPrefix(f.Cluster))
	if isDNS && !f.scope.local && path != globaldns.NameServerID.Path() {
		l.dns = append(l.dns, key)
	}
}

// forget notes that an entry is no orphan.
func (l *dataLoss) forget(key string) {
	if _, orphaned := l.orphans[key]; orphaned {
		delete(l.orphans, key)
		l.f.Journal.Delete(lostPrefix + key)
	}
}

// clusterBackends returns the rows of a peer's cluster-owned slice, if key is one.
func (l *dataLoss) clusterBackends(txn statedb.ReadTxn, key string) []lb.Backend {
	f := l.f
	if !lb.OfClusterKey(key) || f.scope.isExported(key) {
		return nil
	}
	it, _ := itemOf(f.Cluster, key)
	return f.Tables.ListedIn(txn, f.Cluster, it.service, lb.ClusterSliceName(it.slice))
}

// noteSuccessor marks a node as missing if a listing has a newer machine in its place.
// A listing does not show the deletion in between, but that machine could only claim the
// name after it became free. Its entry may become valid only later, as with a new cluster ID.
func (l *dataLoss) noteSuccessor(txn statedb.ReadTxn, key string, value []byte) {
	f := l.f
	if !f.listing || !strings.HasPrefix(key, kvstore.Prefix+"nodes/") || !f.hasRows(key) {
		return
	}
	node, err := identity.DecodeNode(key, value)
	old := f.scope.node(txn, node.Name)
	if err == nil && old != nil && old.Instance != node.Instance && node.Newer(old.Version) {
		l.missing[node.Name] = true
	}
}

// makeRoom removes the machines whose name, address or CIDRs a valid node has taken,
// unless etcd still has them.
func (l *dataLoss) makeRoom(txn statedb.WriteTxn, node identity.Node) {
	f := l.f
	var gone []string
	if old := f.scope.node(txn, node.Name); old != nil && old.Instance != node.Instance && l.missing[node.Name] {
		gone = append(gone, node.Name)
	}

	gone = append(gone, l.missingRivals(txn, node)...)
	if len(gone) == 0 {
		return
	}

	alone := f.scope.channel(txn)
	alone.Nodes = nil
	if alone.CheckNode(node) != nil {
		return
	}

	for _, name := range gone {
		l.dropMachine(txn, name, time.Now())
		if f.listing {
			l.replaced = append(l.replaced, name)
		}
	}
}

// missingRivals returns the other missing nodes that have a node's address or CIDRs.
func (l *dataLoss) missingRivals(txn statedb.ReadTxn, node identity.Node) (names []string) {
	if len(l.missing) == 0 {
		return nil
	}

	known := l.f.scope.knownNodes(txn)
	sameAddress, _ := known.ByAddress(node.Address)
	rivals := []identity.Node{sameAddress}
	for _, cidr := range node.Routed() {
		rivals = slices.AppendSeq(rivals, known.Overlapping(cidr))
	}

	for _, r := range rivals {
		if r.Cluster == node.Cluster && r.Name != node.Name && l.missing[r.Name] {
			names = append(names, r.Name)
		}
	}
	return names
}

// dismiss removes a lost node if a deleted key is its sync marker. etcd cannot report the
// deletion of entries that it lacks, so whoever forgets the node writes and deletes that key.
func (l *dataLoss) dismiss(txn statedb.WriteTxn, key string) {
	f := l.f
	name, isMarker := strings.CutPrefix(key, identity.SyncedPrefix(f.Cluster))
	if !isMarker {
		return
	}
	if _, orphaned := l.orphans[identity.NodeKey(f.Cluster, name)]; !orphaned {
		return
	}

	// A node that is running has only not registered again yet.
	node := identity.NodeName{Cluster: f.Cluster, Node: name}
	liveness, _, known := f.Tables.Liveness.Get(txn, f.Tables.Liveness.ByKey(node.String()))
	if !known || liveness.Object.State != identity.NodeAlive {
		l.dropMachine(txn, name, time.Now())
	}
}

// finishBatch removes the orphans of replaced machines, which a listing has last.
func (l *dataLoss) finishBatch(txn statedb.WriteTxn) {
	for _, name := range l.replaced {
		l.dropOrphansOf(txn, name)
	}
	l.replaced = nil
	for key := range l.inherited {
		if _, orphaned := l.orphans[key]; !orphaned {
			l.f.Journal.Delete(lostPrefix + key)
		}
	}
	clear(l.inherited)
}

func (l *dataLoss) dropMachine(txn statedb.WriteTxn, name string, now time.Time) {
	l.dropOrphansOf(txn, name)
	l.f.delete(txn, identity.NodeKey(l.f.Cluster, name))
	if l.machines[name] && len(l.machines) == 1 {
		l.rebuiltAt = now
	}
	delete(l.machines, name)
}

// dropOrphansOf has no grace period: the dead backends would look alive again under
// the node's name, and so would the DNS names that were ready because of them.
func (l *dataLoss) dropOrphansOf(txn statedb.WriteTxn, node string) {
	for _, key := range slices.Concat(l.byNode[node], l.dns) {
		if _, orphaned := l.orphans[key]; !orphaned {
			continue
		}
		backends := l.clusterBackends(txn, key)
		if !slices.ContainsFunc(backends, func(b lb.Backend) bool { return b.Node != node }) {
			l.drop(txn, key)
			continue
		}
		for _, b := range backends {
			if b.Node == node {
				_ = table.RemoveBackend(txn, l.f.Tables, b) // txn has locked the tables
			}
		}
	}

	delete(l.byNode, node)
	l.dns = nil
}

func (l *dataLoss) drop(txn statedb.WriteTxn, key string) {
	l.forget(key)
	l.f.delete(txn, key)
}

// expire removes the orphans that nobody will publish again.
func (l *dataLoss) expire(now time.Time, connected bool) {
	f := l.f
	if len(l.orphans) == 0 {
		clear(l.byNode)
		return
	}
	if !connected || f.scope.info == nil {
		l.unusableAt = now
		return
	}

	txn := f.writeTxn()
	defer txn.Abort()
	expired := now.Sub(l.unusableAt) > orphanLease
	for name := range l.missing {
		if _, orphaned := l.orphans[identity.NodeKey(f.Cluster, name)]; orphaned && expired {
			l.dropMachine(txn, name, now)
		}
	}

	rebuilt := !l.rebuiltAt.IsZero() && now.Sub(l.rebuiltAt) > orphanGrace
	for key := range l.orphans {
		mark, _ := f.scope.markerOf(key)
		at, marked := f.markers[mark]
		if rebuilt || (marked && now.Sub(at) > orphanGrace) {
			l.drop(txn, key)
		}
	}

	if now.Sub(l.unusableAt) > orphanGrace && now.Sub(l.sweptAt) > orphanGrace/3 {
		l.dropUnusedIdentities(txn)
		l.sweptAt = now
	}
	f.commit(txn)
	f.report(kvstore.Batch{})
}

// dropUnusedIdentities removes the lost identities that no address has. Nodes write
// back only those of their pods.
func (l *dataLoss) dropUnusedIdentities(txn statedb.WriteTxn) {
	f := l.f
	unused := map[identity.Number]string{}
	prefix := identity.IDsPrefix(f.Cluster)
	for key := range l.orphans {
		if text, ok := strings.CutPrefix(key, prefix); ok {
			number, _ := strconv.ParseUint(text, 10, 32) // the key was accepted
			unused[f.scope.localIdentity(identity.Number(number))] = key
		}
	}

	for row := range f.Tables.Addresses.Prefix(txn, f.Tables.Addresses.ByKey(f.Cluster+"/")) {
		delete(unused, row.Object.Identity)
		if len(unused) == 0 {
			return
		}
	}

	for _, key := range unused {
		l.drop(txn, key)
	}
}
