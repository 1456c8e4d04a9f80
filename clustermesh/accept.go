package clustermesh

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/policy"
)

// put validates an entry and writes its rows, or records why it was not
// accepted.
func (f *Follower) put(txn statedb.WriteTxn, key string, value []byte) {
	if !f.isImported(key) {
		f.ignore(txn, key)
		return
	}

	f.imports.ignored.remove(key)
	f.waiting.remove(key)
	if f.scope.isOwn(key, value) {
		f.own.keys[key] = struct{}{}
		if f.hasRows(key) {
			f.Journal.Delete(key) // it was another node's
		}
		return
	}

	delete(f.own.keys, key)
	err := f.accept(txn, key, value)
	switch {
	case err == nil:
		f.accepted.add(key)
		f.Refusals.Clear(f.Cluster, key)
	case errors.Is(err, errMissingDependency):
		f.waiting.add(key, value, err)
	default:
		if as := f.scope.aliases(); len(as) > 0 {
			err = fmt.Errorf("%w (locally %v)", err, as)
		}
		if f.Refusals.Add(f.Cluster, key, err) {
			f.Log.Warn("entry rejected", "cluster", f.Cluster, "key", key, "reason", err)
		}
		// An invalid update does not remove the owner's earlier, valid entry.
		f.waiting.add(key, value, nil)
	}
}

// accept writes an entry's rows if the channel may publish it.
func (f *Follower) accept(txn statedb.WriteTxn, key string, value []byte) error {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kvstore.Prefix), "/")
	switch kind {
	case "cluster":
		return f.acceptCluster(txn, key, value)
	case "heartbeat":
		return f.acceptHeartbeat(key, value)
	case "nodes", "identities", "addresses", "claims", "services", "slices":
		// These are checked against the cluster entry, so they wait for it.
		if f.scope.info == nil {
			return fmt.Errorf("%w: the cluster entry of %s, key %s",
				errMissingDependency, f.Cluster, identity.ClusterKey)
		}
	}
	switch kind {
	case "nodes":
		return f.acceptNode(txn, key, value)
	case "identities":
		return f.acceptIdentity(txn, key, value)
	case "addresses":
		return f.acceptAddress(txn, key, value)
	case "claims":
		return f.acceptClaim(txn, key, value)
	case "services":
		return f.acceptService(txn, key, value)
	case "slices":
		return f.acceptSlice(txn, key, value)
	case "synced":
		return f.acceptMarker(txn, key, value)
	}
	if isReservation(key) {
		return nil
	}
	return fmt.Errorf("unknown entry kind %q: written by a newer version, or manually", kind)
}

// acceptMarker records that a node, or the exporter, has published all its entries.
func (f *Follower) acceptMarker(txn statedb.WriteTxn, key string, value []byte) error {
	node, ok := f.scope.ownerNode(key)
	if !ok {
		return nil
	}

	if !f.restoring {
		f.markers[node] = time.Now()
	}

	if node == identity.ServicesMark {
		if !f.scope.local {
			f.versions.exportTerm = markerTerm(value)
		}
		return nil
	}

	census := table.Census{Cluster: f.Cluster, Node: node, Peer: !f.scope.local}
	if f.scope.local {
		census.Departed = identity.DecodeNodeMarker(value).Departed
	}
	f.save(key, value)
	return table.PutCensus(txn, f.Tables, census)
}

// isReservation reports whether a key only reserves a node's number or a cluster
// IP. It has no rows, and its owner may reserve another one after etcd has lost it.
func isReservation(key string) bool {
	return strings.HasPrefix(key, kvstore.Prefix+"numbers/") || strings.HasPrefix(key, kvstore.Prefix+"clusterips/")
}

func (f *Follower) acceptCluster(txn statedb.WriteTxn, key string, value []byte) error {
	info, err := f.scope.decodeCluster(key, value)
	if err != nil {
		return err
	}
	if err := (identity.Channel{Cluster: f.Cluster, ID: f.ID}).CheckCluster(info); err != nil {
		return fmt.Errorf("%w; check the etcd endpoints configured for cluster %s", err, f.Cluster)
	}
	if err := f.scope.checkNoForeignNodes(txn, info); err != nil {
		return err
	}

	usable := info
	pending := error(nil)
	before := f.scope.addressing()
	now := f.Claims.addressingOf(f.Cluster)
	if !f.scope.local && info.ByAddress() {
		usable, pending = aliasedPart(info, now)
	}

	now, err = f.Claims.claim(usable)
	f.mu.Lock()
	f.announced = &info
	f.overlaps = errors.Is(err, errOverlap) || pending != nil
	f.mu.Unlock()

	if err != nil {
		return err
	}

	f.scope.entry = slices.Clone(value)
	if pending != nil && reflect.DeepEqual(f.scope.info, &usable) && now.equal(before) {
		return pending // still waiting, with nothing new for other entries
	}

	f.scope.set(&usable, now)
	f.save(key, value)
	f.changed = true
	if hasRealIPs(before, now) && !now.equal(before) {
		return cmp.Or(f.scope.readdress(txn, before), pending)
	}
	if !usable.ByAddress() {
		return nil
	}
	return cmp.Or(f.scope.updateRanges(txn), pending)
}

func (f *Follower) acceptNode(txn statedb.WriteTxn, key string, value []byte) error {
	node, err := identity.DecodeNode(key, value)
	if err != nil {
		return err
	}
	if node, err = f.scope.translateNode(node); err != nil {
		return err
	}

	node.AddressAliased = f.scope.fullyAliased()
	node.Uninstalled = node.Uninstalled && f.Cluster != f.Claims.Self().Name
	if node, err = f.scope.locateNode(txn, node); err != nil {
		return err
	}

	if other, prefix, ok := f.Claims.Foreign(f.Cluster, node.Address); ok {
		return fmt.Errorf(
			"node entry %s: address %s is in CIDR %s of cluster %s: node addresses must be unique in the mesh",
			node.NodeName(), node.Address, prefix, other)
	}
	if !f.scope.allowsOtherAddress(node.OtherAddress) {
		node.OtherAddress = netip.Addr{}
	}

	f.scope.setRanges(&node)
	f.loss.makeRoom(txn, node)
	if err := f.scope.channel(txn).CheckNode(node); err != nil {
		return err
	}
	delete(f.loss.missing, node.Name)

	// Entries arrive by both etcd and gossip, so an older one may come last.
	old, _, had := f.Tables.Nodes.Get(txn, f.Tables.Nodes.ByKey(f.Tables.Nodes.Key(node)))
	if had && old.Object.Newer(node.Version) {
		return nil
	}

	if had && old.Object.FormerAddress == node.RealAddress {
		node.FormerAddress = node.RealAddress
	}

	if _, err := table.Put(txn, f.Tables.Nodes, node, table.Equal); err != nil {
		return err
	}

	f.changed = true
	f.save(key, value)
	return table.PutNodeAddresses(txn, f.Tables, node)
}

func (f *Follower) acceptIdentity(txn statedb.WriteTxn, key string, value []byte) error {
	if path, ok := strings.CutPrefix(key, policy.ExportPrefix(f.Cluster)); ok {
		return f.acceptDocument(txn, key, path, value)
	}
	if strings.HasPrefix(key, globaldns.DocumentsPrefix(f.Cluster)) {
		return f.acceptDNSDocument(txn, key, value)
	}
	if key == identity.DrainKey(f.Cluster) {
		return f.acceptDrain(txn, key, value)
	}
	if !strings.HasPrefix(key, identity.IDsPrefix(f.Cluster)) {
		return nil // labels and references are only for the allocator
	}

	id, err := identity.DecodeIdentity(key, value)
	if err != nil {
		return err
	}

	id.Number = f.scope.localIdentity(id.Number)
	if err := f.scope.channel(txn).CheckIdentity(id); err != nil {
		return err
	}

	f.save(key, value)
	_, err = table.Put(txn, f.Tables.Identities, id, table.Equal)
	return err
}

func (f *Follower) acceptAddress(txn statedb.WriteTxn, key string, value []byte) error {
	address, err := identity.DecodeAddress(key, value)
	if err != nil {
		return err
	}

	if f.scope.info.ByAddress() {
		return fmt.Errorf("address entry %s: cluster %s is routed by address, so its nodes must publish claims",
			address.Prefix.Addr(), f.Cluster)
	}

	real := address.Prefix.Addr()
	if err := f.scope.admitAddress(txn, &address); err != nil {
		return err
	}
	rowKey := f.Tables.Addresses.Key(address)
	old, _, had := f.Tables.Addresses.Get(txn, f.Tables.Addresses.ByKey(rowKey))

	// Only versions from the same node can be compared.
	if had && old.Object.Newer(address.Version) && old.Object.Node == address.Node {
		return nil
	}

	f.save(key, value)
	if len(f.scope.dual) > 0 {
		return f.scope.putPod(txn, address, real)
	}

	if !had || !table.Equal(old.Object, address) {
		err = table.Write(txn, f.Tables.Addresses, rowKey, address)
	}
	return err
}

func (f *Follower) acceptClaim(txn statedb.WriteTxn, key string, value []byte) error {
	claim, err := identity.DecodeClaim(key, value)
	if err != nil {
		return err
	}
	if !f.scope.info.ByAddress() {
		return fmt.Errorf("address claim %s: cluster %s is not routed by address",
			claim.Prefix.Addr(), f.Cluster)
	}

	real := claim.Prefix.Addr()
	if err := f.scope.awaitRange(real); err != nil {
		return err
	}
	if err := f.scope.admitAddress(txn, &claim); err != nil {
		return err
	}
	if err := f.scope.checkFree(txn, claim.Prefix.Addr()); err != nil {
		return err
	}
	if !f.versions.advance(key, claim.Version) {
		return nil
	}
	f.save(key, value)
	return f.scope.putPod(txn, claim, real)
}

func (f *Follower) acceptService(txn statedb.WriteTxn, key string, value []byte) error {
	service, err := lb.DecodeService(key, value)
	if err != nil {
		return err
	}

	service.ClusterID = f.scope.localOwner(service.ClusterID)
	channel := lb.Channel{Channel: f.scope.channel(txn)}
	if err := channel.CheckService(service); err != nil {
		return err
	}
	if f.scope.isExported(key) {
		return nil
	}
	if !f.scope.local && !service.Global {
		// The service is local to the peer.
		f.Journal.Delete(key)
		return table.Remove(txn, f.Tables.Services, f.Tables.Services.Key(service))
	}
	if err := f.scope.translateService(&service); err != nil {
		return err
	}

	f.save(key, value)
	_, err = table.Put(txn, f.Tables.Services, service, table.Equal)
	return err
}

func (f *Follower) acceptSlice(txn statedb.WriteTxn, key string, value []byte) error {
	if f.scope.isExported(key) {
		return f.acceptVersion(key, value)
	}

	slice, err := lb.DecodeSliceInto(key, value, f.backends[:])
	if err != nil {
		return err
	}

	var owner identity.Node
	if !slice.OfCluster() {
		if owner, err = f.scope.owner(txn, slice.Node); err != nil {
			return err
		}
	}

	unroutable := f.scope.withoutUnroutable(txn, &slice)
	if err := f.scope.translateSlice(&slice); err != nil {
		return err
	}

	channel := lb.Channel{Channel: f.scope.channel(txn)}
	if err := channel.CheckSlice(slice, owner); err != nil {
		return err
	}
	if !f.versions.advance(key, identity.Version{Incarnation: slice.Incarnation, Sequence: slice.Sequence}) {
		return nil
	}

	if f.scope.local && slice.OnlyForPeers() {
		slice.Backends = nil
	}

	// The usable backends apply at once. The error is for the others.
	early := cmp.Or(f.scope.withoutUnknown(txn, &slice), unroutable)
	if err := table.PutSlice(txn, f.Tables, slice); err != nil {
		return err
	}

	f.save(key, value)
	if early != nil {
		f.accepted.add(key) // partially
	}
	return early
}

// acceptVersion is acceptSlice for a slice of which only the version is
// tracked.
func (f *Follower) acceptVersion(key string, value []byte) error {
	version, ok := identity.VersionOf(value)
	if !ok {
		return fmt.Errorf("slice entry %s has no valid version", key)
	}
	if !f.versions.advance(key, version) {
		return nil
	}
	// After a restart without etcd, an acting exporter must know what to withdraw.
	saved, err := json.Marshal(version)
	f.save(key, saved)
	return err
}

func (f *Follower) writeTxn() statedb.WriteTxn {
	t := f.Tables
	return t.DB.WriteTxn(t.Nodes, t.Identities, t.Addresses, t.Claims, t.Services, t.Backends, t.Stale, t.Censuses,
		t.Documents, t.Drains, t.DNSDocuments)
}
