package clustermesh

import (
	"fmt"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/kv"
	"causeway/lb"
	"causeway/policy"
)

// delete removes the rows of a key that its owner withdrew.
func (f *Follower) delete(txn statedb.WriteTxn, key string) {
	f.forgetWaiting(key)
	f.Refusals.Clear(f.Cluster, key)
	delete(f.own, key)
	f.mu.Lock()
	delete(f.slices, key)
	f.mu.Unlock()
	held := f.accepted.has(key)
	f.accepted.remove(key)
	if !held {
		return
	}
	parts := strings.Split(strings.TrimPrefix(key, kv.Prefix), "/")
	var err error
	switch {
	case strings.HasPrefix(key, policy.ExportPrefix(f.Cluster)):
		err = f.deleteDocument(txn, strings.TrimPrefix(key, policy.ExportPrefix(f.Cluster)))
	case key == identity.DrainKey(f.Cluster):
		err = f.deleteDrain(txn)
	case parts[0] == "nodes" && len(parts) == 3:
		err = f.deleteNode(txn, parts[2])
	case parts[0] == "identities" && len(parts) == 4 && parts[2] == "ids":
		var number identity.Number
		if _, e := fmt.Sscan(parts[3], &number); e == nil {
			err = table.Remove(txn, f.Tables.Identities, f.Tables.Identities.Key(identity.Identity{Number: number}))
		}
	case parts[0] == "addresses" && len(parts) == 3:
		err = f.deleteAddress(txn, parts[2])
	case parts[0] == "claims":
		err = f.deleteClaim(txn, key)
	case f.elsewhere(key):
	case parts[0] == "services" && len(parts) == 4:
		err = table.Remove(txn, f.Tables.Services, f.Cluster+"/"+parts[2]+"/"+parts[3])
	case parts[0] == "slices" && len(parts) == 5:
		err = table.DropSlice(txn, f.Tables, lb.Slice{
			Cluster: f.Cluster, Service: lb.Name{Namespace: parts[2], Name: parts[3]}, Slice: parts[4],
		})
	case parts[0] == "synced" && len(parts) == 3:
		delete(f.marks, parts[2])
	}
	if err != nil {
		f.Log.Error("failed to remove the rows of a deleted entry", "cluster", f.Cluster, "key", key, "error", err)
	}
}

// deleteNode removes a node and the rows derived from it. Its pods' addresses
// are separate entries.
func (f *Follower) deleteNode(txn statedb.WriteTxn, node string) error {
	f.changed = true
	f.dropNews(txn, node)
	for _, row := range f.Tables.AddressesOf(txn, identity.NodeName{Cluster: f.Cluster, Node: node}) {
		if !row.Object.Identity.Reserved() {
			continue
		}
		if err := table.DropNodeAddress(txn, f.Tables, row.Object); err != nil {
			return err
		}
	}
	return table.Remove(txn, f.Tables.Nodes, f.Cluster+"/"+node)
}

func (f *Follower) deleteAddress(txn statedb.WriteTxn, text string) error {
	key, err := f.addressRow(text)
	if err != nil {
		return err
	}
	return table.Remove(txn, f.Tables.Addresses, key)
}

// ownerNode returns the node that owns a node entry, address, claim, node-owned
// slice or sync marker. An address key does not contain the node, so it is
// looked up in the table.
func (f *Follower) ownerNode(key string) (string, bool) {
	parts := strings.Split(strings.TrimPrefix(key, kv.Prefix), "/")
	switch {
	case (parts[0] == "nodes" || parts[0] == "synced") && len(parts) == 3 && parts[1] == f.Cluster:
		return parts[2], true
	case parts[0] == "claims" && len(parts) == 4 && parts[1] == f.Cluster:
		return parts[2], true
	case lb.OfClusterKey(key):
		return "", false
	case parts[0] == "slices" && len(parts) == 5 && parts[1] == f.Cluster:
		node, _, _ := strings.Cut(parts[4], ".")
		return node, true
	case parts[0] == "addresses" && len(parts) == 3 && parts[1] == f.Cluster:
		return f.addressOwner(parts[2])
	}
	return "", false
}

// markOf returns the name of the sync marker that covers key: its owning node,
// or identity.ServicesMark.
func (f *Follower) markOf(key string) (string, bool) {
	if lb.OfClusterKey(key) || strings.HasPrefix(key, lb.ServicesPrefix(f.Cluster)) ||
		strings.HasPrefix(key, policy.ExportPrefix(f.Cluster)) ||
		key == identity.DrainKey(f.Cluster) {
		return identity.ServicesMark, true
	}
	return f.ownerNode(key)
}

// elsewhere reports whether the key's rows come from a source other than etcd.
func (f *Follower) elsewhere(key string) bool {
	return f.Exported != nil && exported(f.Cluster, key)
}

// exported reports whether a key is one that a Kubernetes cluster exports to
// its peers: a service or a cluster-owned slice.
func exported(cluster, key string) bool {
	return strings.HasPrefix(key, lb.ServicesPrefix(cluster)) ||
		strings.HasPrefix(key, lb.SlicesPrefix(cluster)) && lb.OfClusterKey(key)
}

// addressOwner returns the node that an accepted address belongs to.
func (f *Follower) addressOwner(text string) (string, bool) {
	key, err := f.addressRow(text)
	if err != nil {
		return "", false
	}
	row, _, ok := f.Tables.Addresses.Get(f.Tables.DB.ReadTxn(), f.Tables.Addresses.ByKey(key))
	if !ok {
		return "", false
	}
	return row.Object.Node, true
}
