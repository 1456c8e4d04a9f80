package clustermesh

import (
	"cmp"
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
	"causeway/internal/kv"
	"causeway/lb"
	"causeway/policy"
)

// put validates an entry and writes its rows, or records why it was not
// accepted.
func (f *Follower) put(txn statedb.WriteTxn, key string, value []byte) {
	f.forgetWaiting(key)
	if f.isOwn(key, value) {
		f.own[key] = struct{}{}
		return
	}
	delete(f.own, key)
	err := f.accept(txn, key, value)
	switch {
	case err == nil:
		f.accepted.add(key)
		f.Refusals.Clear(f.Cluster, key)
	case errors.Is(err, errWaits):
		f.wait(key, value, err)
	default:
		if as := f.aliases(); len(as) > 0 {
			err = fmt.Errorf("%w (locally %v)", err, as)
		}
		if f.Refusals.Add(f.Cluster, key, err) {
			f.Log.Warn("entry rejected", "cluster", f.Cluster, "key", key, "reason", err)
		}
		// An invalid update does not remove the owner's earlier, valid entry.
		f.wait(key, value, nil)
	}
}

// isOwn reports whether an entry belongs to this node, which is the source of
// truth for its own entries. An address belongs to the node named in its value,
// so that a node with a wrong pod CIDR does not take over other nodes'
// addresses.
func (f *Follower) isOwn(key string, value []byte) bool {
	if !f.local {
		return false
	}
	if strings.HasPrefix(key, identity.AddressesPrefix(f.Cluster)) {
		address, err := identity.DecodeAddress(key, value)
		return err == nil && address.Node == f.Self.Node
	}
	node, ok := f.ownerNode(key)
	return ok && node == f.Self.Node
}

// accept writes an entry's rows if the channel may publish it.
func (f *Follower) accept(txn statedb.WriteTxn, key string, value []byte) error {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kv.Prefix), "/")
	switch kind {
	case "cluster":
		return f.acceptCluster(txn, key, value)
	case "heartbeat":
		return f.acceptHeartbeat(key, value)
	case "nodes", "identities", "addresses", "claims", "services", "slices":
		if f.info == nil {
			return fmt.Errorf("%w: the cluster entry of %s, key %s", errWaits, f.Cluster, identity.ClusterKey)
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
		if node, ok := f.ownerNode(key); ok {
			f.marks[node] = time.Now()
		}
		return nil
	case "numbers":
		return nil // reservations only: the node entries have the numbers
	case "clusterips":
		return nil // the cluster's own cluster IP reservations; see agent/services/declare.go
	}
	return fmt.Errorf("unknown entry kind %q: written by a newer version, or manually", kind)
}

func (f *Follower) acceptCluster(txn statedb.WriteTxn, key string, value []byte) error {
	info, err := identity.DecodeCluster(key, value)
	if err != nil {
		return err
	}
	if err := (identity.Channel{Cluster: f.Cluster, ID: f.ID}).CheckCluster(info); err != nil {
		return fmt.Errorf("%w; check the etcd endpoints configured for cluster %s", err, f.Cluster)
	}
	if err := f.checkNoForeignNodes(txn, info); err != nil {
		return err
	}
	usable, pending := info, error(nil)
	if !f.local && info.ByAddress() {
		usable, pending = aliasedPart(info, f.Claims.aliasesOf(f.Cluster))
	}
	err = f.Claims.Claim(usable)
	f.mu.Lock()
	f.announced, f.overlaps = &info, errors.Is(err, errOverlap) || pending != nil
	f.mu.Unlock()
	if err != nil {
		return err
	}
	aliases := f.Claims.aliasesOf(f.Cluster)
	if pending != nil && reflect.DeepEqual(f.info, &usable) && slices.Equal(aliases, f.aliases()) {
		return pending // still waiting, with nothing new for other entries
	}
	f.renaming.Store(&aliases)
	f.info, f.pods, f.changed = &usable, aliases.LocalRanges(usable.PodCIDRs), true
	if !usable.ByAddress() {
		return nil
	}
	f.ranges = aliases.Pairs(usable.PodCIDRs)
	return cmp.Or(f.updateRanges(txn), pending)
}

// checkNoForeignNodes rejects CIDRs that contain another cluster's node, whose
// traffic would otherwise be routed into the tunnel.
func (f *Follower) checkNoForeignNodes(txn statedb.ReadTxn, info identity.ClusterInfo) error {
	if f.Claims.Self().AliasesAll(info) {
		return nil // only aliases of its CIDRs are routed
	}
	ranges := f.routedRanges(info)
	for row := range f.Tables.Nodes.All(txn) {
		node := row.Object
		if node.Cluster == f.Cluster || node.Path.Indirect() {
			continue
		}
		for _, p := range ranges {
			if p.Contains(node.Address) {
				return fmt.Errorf(
					"cluster %s: CIDR %s contains the address %s of node %s; give the cluster a different CIDR",
					info.Name, p, node.Address, node.NodeName())
			}
		}
	}
	return nil
}

// channel returns the scope that this etcd is authorized for, given the nodes
// accepted so far.
func (f *Follower) channel(txn statedb.ReadTxn) identity.Channel {
	return identity.Channel{
		Cluster: f.Cluster, ID: f.ID, PodCIDRs: f.pods, ByAddress: f.info.ByAddress(), Nodes: f.Tables.KnownNodes(txn),
	}
}

// owner returns the node that owns an entry, or errWaits if the entry has
// arrived before its node.
func (f *Follower) owner(txn statedb.ReadTxn, node string) (identity.Node, error) {
	row, _, ok := f.Tables.Nodes.Get(txn, f.Tables.Nodes.ByKey(f.Cluster+"/"+node))
	if !ok {
		return identity.Node{}, fmt.Errorf("%w: the entry of its node %s/%s", errWaits, f.Cluster, node)
	}
	return row.Object, nil
}

// mayHave reports whether a node may have other as its second address. A peer's
// node may not, because nothing proves ownership. Pod and service addresses are
// excluded too, because their traffic would go to the node.
func (f *Follower) mayHave(other netip.Addr) bool {
	if !f.local || !other.IsValid() {
		return false
	}
	_, _, foreign := f.Claims.Foreign(f.Cluster, other)
	return !foreign && !inRanges(exclusive(*f.info), other)
}

func (f *Follower) acceptNode(txn statedb.WriteTxn, key string, value []byte) error {
	node, err := identity.DecodeNode(key, value)
	if err != nil {
		return err
	}
	if node, err = f.renameNode(node); err != nil {
		return err
	}
	node.AddressAliased = f.fullyAliased()
	if node, err = f.locateNode(txn, node); err != nil {
		return err
	}
	if other, prefix, ok := f.Claims.Foreign(f.Cluster, node.Address); ok {
		return fmt.Errorf(
			"node entry %s: address %s is in CIDR %s of cluster %s: node addresses must be unique in the mesh",
			node.NodeName(), node.Address, prefix, other)
	}
	if !f.mayHave(node.OtherAddress) {
		node.OtherAddress = netip.Addr{}
	}
	if node.Numbered() {
		node.Ranges = f.ranges
	}
	old, _, had := f.Tables.Nodes.Get(txn, f.Tables.Nodes.ByKey(f.Tables.Nodes.Key(node)))
	if had && f.listing && old.Object.Instance != node.Instance && node.Newer(old.Object.Version) {
		// A listing does not show the deletion in between, but the new machine
		// could only claim the name after it became free.
		if err := f.deleteNode(txn, node.Name); err != nil {
			return err
		}
		had = false
	}
	if err := f.channel(txn).CheckNode(node); err != nil {
		return err
	}
	if had && old.Object.Newer(node.Version) {
		return nil
	}
	if _, err := table.Put(txn, f.Tables.Nodes, node, table.Equal); err != nil {
		return err
	}
	f.changed = true
	return table.PutNodeAddresses(txn, f.Tables, node)
}

func (f *Follower) acceptIdentity(txn statedb.WriteTxn, key string, value []byte) error {
	if path, ok := strings.CutPrefix(key, policy.ExportPrefix(f.Cluster)); ok {
		return f.acceptDocument(txn, path, value)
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
	if err := f.channel(txn).CheckIdentity(id); err != nil {
		return err
	}
	_, err = table.Put(txn, f.Tables.Identities, id, table.Equal)
	return err
}

func (f *Follower) acceptAddress(txn statedb.WriteTxn, key string, value []byte) error {
	address, err := identity.DecodeAddress(key, value)
	if err != nil {
		return err
	}
	if f.info.ByAddress() {
		return fmt.Errorf("address entry %s: cluster %s is routed by address, so its nodes must publish claims",
			address.Prefix.Addr(), f.Cluster)
	}
	if err := f.admitAddress(txn, &address); err != nil {
		return err
	}
	old, _, had := f.Tables.Addresses.Get(txn, f.Tables.Addresses.ByKey(f.Tables.Addresses.Key(address)))
	if had && old.Object.Newer(address.Version) && old.Object.Node == address.Node {
		return nil
	}
	_, err = table.Put(txn, f.Tables.Addresses, address, table.Equal)
	return err
}

// admitAddress translates a decoded address entry or claim into a row, and checks
// that its node may publish it.
func (f *Follower) admitAddress(txn statedb.ReadTxn, address *identity.Address) error {
	owner, err := f.owner(txn, address.Node)
	if err != nil {
		return err
	}
	if err := f.renameAddress(address); err != nil {
		return err
	}
	address.NodeAddress = owner.Address
	return f.channel(txn).CheckAddress(*address, owner)
}

func (f *Follower) acceptService(txn statedb.WriteTxn, key string, value []byte) error {
	service, err := lb.DecodeService(key, value)
	if err != nil {
		return err
	}
	if err := f.channel(txn).CheckService(service); err != nil {
		return err
	}
	if f.elsewhere(key) {
		return nil
	}
	if !f.local && !service.Global {
		// The service is local to the peer.
		return table.Remove(txn, f.Tables.Services, f.Tables.Services.Key(service))
	}
	if err := f.renameService(&service); err != nil {
		return err
	}
	_, err = table.Put(txn, f.Tables.Services, service, table.Equal)
	return err
}

func (f *Follower) acceptSlice(txn statedb.WriteTxn, key string, value []byte) error {
	if f.elsewhere(key) {
		return f.acceptVersion(key, value)
	}
	slice, err := lb.DecodeSlice(key, value)
	if err != nil {
		return err
	}
	var owner identity.Node
	if !slice.OfCluster() {
		if owner, err = f.owner(txn, slice.Node); err != nil {
			return err
		}
	}
	unroutable := f.withoutUnroutable(txn, &slice)
	if err := f.renameSlice(&slice); err != nil {
		return err
	}
	if err := f.channel(txn).CheckSlice(slice, owner); err != nil {
		return err
	}
	if !f.noteVersion(key, identity.Version{Incarnation: slice.Incarnation, Sequence: slice.Sequence}) {
		return nil
	}
	early := cmp.Or(f.withoutUnknown(txn, &slice), unroutable)
	if err := table.PutSlice(txn, f.Tables, slice); err != nil {
		return err
	}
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
	f.noteVersion(key, version)
	return nil
}

// noteVersion records the version of an accepted slice or claim. It returns
// false if a newer version is already known.
func (f *Follower) noteVersion(key string, version identity.Version) bool {
	if f.slices[key].Newer(version) {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.slices[key] = version
	return true
}

// withoutUnknown removes the backends whose nodes are not known yet from a
// cluster-owned slice, so that one node without an agent does not take the
// other nodes' pods out of service. If it removes any, it returns the reason to
// wait.
func (f *Follower) withoutUnknown(txn statedb.ReadTxn, slice *lb.Slice) (early error) {
	if !slice.OfCluster() {
		return nil
	}
	known := slice.Backends[:0]
	for _, b := range slice.Backends {
		if b.Node != "" {
			if _, err := f.owner(txn, b.Node); err != nil {
				early = fmt.Errorf("%w, for its backend %s", err, b.Address)
				continue
			}
		}
		known = append(known, b)
	}
	slice.Backends = known
	return early
}

func (f *Follower) write() statedb.WriteTxn {
	t := f.Tables
	return t.DB.WriteTxn(t.Nodes, t.Identities, t.Addresses, t.Claims, t.Services, t.Backends, t.Documents, t.Drains)
}
