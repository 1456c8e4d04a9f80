package clustermesh

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/policy"
)

// delete removes the rows of a key that its owner withdrew.
func (f *Follower) delete(txn statedb.WriteTxn, key string) {
	f.Journal.Delete(key)
	f.waiting.remove(key)
	f.imports.ignored.remove(key)
	f.Refusals.Clear(f.Cluster, key)
	delete(f.own.keys, key)
	f.versions.remove(key)
	held := f.accepted.has(key)
	f.accepted.remove(key)
	if !held {
		return
	}

	parts := strings.Split(strings.TrimPrefix(key, kvstore.Prefix), "/")
	var err error
	switch {
	case strings.HasPrefix(key, policy.ExportPrefix(f.Cluster)):
		err = f.deleteDocument(txn, strings.TrimPrefix(key, policy.ExportPrefix(f.Cluster)))
	case strings.HasPrefix(key, globaldns.DocumentsPrefix(f.Cluster)):
		err = table.Remove(txn, f.Tables.DNSDocuments, key)
	case key == identity.DrainKey(f.Cluster):
		err = f.deleteDrain(txn)
	case parts[0] == "nodes" && len(parts) == 3:
		err = f.deleteNode(txn, parts[2])
	case parts[0] == "identities" && len(parts) == 4 && parts[2] == "ids":
		var number identity.Number
		if _, e := fmt.Sscan(parts[3], &number); e == nil {
			number = f.scope.localIdentity(number)
			err = table.Remove(txn, f.Tables.Identities, f.Tables.Identities.Key(identity.Identity{Number: number}))
		}
	case parts[0] == "addresses" && len(parts) == 3:
		err = f.deleteAddress(txn, parts[2])
	case parts[0] == "claims":
		err = f.deleteClaim(txn, key)
	case f.scope.isExported(key):
	case parts[0] == "services" && len(parts) == 4:
		err = table.Remove(txn, f.Tables.Services, f.Cluster+"/"+parts[2]+"/"+parts[3])
	case parts[0] == "slices" && len(parts) == 5:
		err = table.DropSlice(txn, f.Tables, lb.Slice{
			Cluster: f.Cluster, Service: lb.Name{Namespace: parts[2], Name: parts[3]},
			Slice: parts[4],
		})
	case parts[0] == "synced" && len(parts) == 3:
		delete(f.markers, parts[2])
		err = f.dropCensus(txn, parts[2])
	}
	if err != nil {
		f.Log.Error("failed to remove the rows of a deleted entry", "cluster", f.Cluster, "key", key, "error", err)
	}
}

// deleteNode removes a node and the rows derived from it. Its pods' addresses
// are separate entries.
func (f *Follower) deleteNode(txn statedb.WriteTxn, node string) error {
	f.changed = true
	delete(f.loss.missing, node)
	f.dropPending(txn, node)
	for _, row := range f.Tables.AddressesOf(txn, identity.NodeName{Cluster: f.Cluster, Node: node}) {
		if !row.Object.Identity.Reserved() {
			continue
		}
		if err := table.DropNodeAddress(txn, f.Tables, row.Object); err != nil {
			return err
		}
	}

	if err := f.dropCensus(txn, node); err != nil {
		return err
	}
	return table.Remove(txn, f.Tables.Nodes, f.Cluster+"/"+node)
}

// dropCensus must precede the node's removal. In chained mode, the primary CNI plugin
// keeps the pods of this cluster reachable.
func (f *Follower) dropCensus(txn statedb.WriteTxn, node string) error {
	name := identity.NodeName{Cluster: f.Cluster, Node: node}
	row, known := f.Tables.KnownNodes(txn).ByName(name)
	return table.DropCensus(txn, f.Tables, name, f.scope.local && (row.Chained || !known))
}

func (f *Follower) deleteAddress(txn statedb.WriteTxn, text string) error {
	real, err := netip.ParseAddr(text)
	if err != nil {
		return err
	}
	for _, local := range f.scope.localAddresses(real) {
		key := f.Tables.Addresses.Key(identity.Address{Cluster: f.Cluster, Prefix: local})
		err = errors.Join(err, table.Remove(txn, f.Tables.Addresses, key))
	}
	return err
}

func (f *Follower) deleteClaim(txn statedb.WriteTxn, key string) error {
	node, real, ok := identity.ParseClaimKey(key)
	if !ok {
		return nil
	}
	var err error
	for _, local := range f.scope.localAddresses(real) {
		err = errors.Join(err, table.DropClaim(txn, f.Tables, node, local.Addr()))
	}
	return err
}
