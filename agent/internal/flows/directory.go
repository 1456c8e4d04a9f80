package flows

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// deletedPodTTL is how long a deleted pod's IP keeps its name. Connections close
// and expire after their pod is gone.
const deletedPodTTL = 10 * time.Minute

// directory finds the address row for an IP of any cluster.
type directory struct {
	tables  *table.Tables
	cluster string
	read    statedb.ReadTxn
	changes statedb.ChangeIterator[*table.Row[identity.Address]]
	// now is the time of the snapshot, and revision changes with the tables that
	// pods' and nodes' names come from.
	now                        time.Time
	revision, frontendRevision statedb.Revision
	// nodes holds the nodes' own IPs and pod CIDRs, and lengths their prefix
	// lengths, longest first.
	nodes   map[netip.Prefix]*identity.Address
	lengths []int
	deleted cache[netip.Addr, deletedPod]
}

type deletedPod struct {
	*identity.Address
	at time.Time
}

func newDirectory(tables *table.Tables, cluster string) (*directory, error) {
	txn := tables.DB.WriteTxn(tables.Addresses)
	defer txn.Abort()
	changes, err := tables.Addresses.Changes(txn)
	if err != nil {
		return nil, fmt.Errorf("watching addresses for flow records: %w", err)
	}
	txn.Commit()
	return &directory{
		tables: tables, cluster: cluster, read: tables.DB.ReadTxn(), changes: changes,
		nodes: map[netip.Prefix]*identity.Address{},
	}, nil
}

// refresh moves to the current snapshot of the tables. The channel is closed
// when an address changes.
func (d *directory) refresh(now time.Time) <-chan struct{} {
	t, before := d.tables, d.read
	d.now, d.read = now, t.DB.ReadTxn()
	d.revision = t.Addresses.Revision(d.read) + t.Identities.Revision(d.read) + t.Peers.Revision(d.read)
	d.frontendRevision = t.Frontends.Revision(d.read)
	if d.changes == nil {
		return nil
	}
	changes, changed := d.changes.Next(d.read)
	for change := range changes {
		switch row := &change.Object.Object; {
		case row.Endpoint != "" && change.Deleted:
			d.deleted.put(row.Prefix.Addr(), deletedPod{row, now})
		case row.Endpoint != "":
			// A deletion is not reported if the IP is reused before it is read.
			if old, _, ok := t.Addresses.Get(before, t.Addresses.ByKey(t.Addresses.Key(*row))); ok &&
				old.Object.Endpoint != row.Endpoint && old.Object.Endpoint != "" {
				d.deleted.put(row.Prefix.Addr(), deletedPod{&old.Object, now})
			}
		case !change.Deleted:
			d.nodes[row.Prefix] = row
			if !slices.Contains(d.lengths, row.Prefix.Bits()) {
				d.lengths = append(d.lengths, row.Prefix.Bits())
				slices.SortFunc(d.lengths, func(a, b int) int { return b - a })
			}
		case d.nodes[row.Prefix] != nil && d.nodes[row.Prefix].Cluster == row.Cluster:
			delete(d.nodes, row.Prefix)
		}
	}
	return changed
}

// close stops the table from keeping deleted rows for the directory.
func (d *directory) close() {
	d.changes.Close()
	d.changes = nil
}

// node returns the row of a node's own IP or pod CIDR that contains ip, or nil.
func (d *directory) node(ip netip.Addr) *identity.Address {
	for _, bits := range d.lengths {
		if prefix, err := ip.Prefix(bits); err == nil && d.nodes[prefix] != nil {
			return d.nodes[prefix]
		}
	}
	return nil
}

// pod returns the pod that has an IP of a node now, or nil.
func (d *directory) pod(node *identity.Address, ip netip.Addr) *identity.Address {
	if node == nil || node.Prefix.IsSingleIP() {
		return nil
	}
	return get(d, d.tables.Addresses, identity.Address{
		Cluster: node.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen()),
	})
}

// formerPod returns the pod that recently had an IP. Its Address may be nil.
func (d *directory) formerPod(ip netip.Addr) deletedPod {
	if old, ok := d.deleted.get(ip); ok && d.now.Sub(old.at) < deletedPodTTL {
		return old
	}
	return deletedPod{}
}

// labels returns an identity's labels, or nil.
func (d *directory) labels(n identity.Number) identity.Labels {
	if id := get(d, d.tables.Identities, identity.Identity{Number: n}); id != nil {
		return id.Labels
	}
	return nil
}

// podsOn returns one of a node's pods with an identity, and whether it is the
// only one.
func (d *directory) podsOn(node *identity.Address, n identity.Number) (pod *identity.Address, only bool) {
	for _, row := range d.tables.AddressesOf(d.read, identity.NodeName{Cluster: node.Cluster, Node: node.Node}) {
		switch a := &row.Object; {
		case a.Identity != n:
		case pod == nil:
			pod, only = a, true
		case a.Endpoint != pod.Endpoint:
			only = false
		}
	}
	return pod, only
}

// get returns the row that has the key of like, or nil.
func get[T any](d *directory, rows table.Table[T], like T) *T {
	row, _, ok := rows.Get(d.read, rows.ByKey(rows.Key(like)))
	if !ok {
		return nil
	}
	return &row.Object
}
