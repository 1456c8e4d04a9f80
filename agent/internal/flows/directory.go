package flows

import (
	"fmt"
	"net/netip"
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
	// byAddress means that this cluster's nodes have no pod CIDRs.
	byAddress bool
	read      statedb.ReadTxn
	changes   statedb.ChangeIterator[*table.Row[identity.Address]]
	// now is the time of the snapshot, and revision changes with the tables that
	// pods' and nodes' names come from.
	now                        time.Time
	revision, frontendRevision statedb.Revision
	// nodes holds the nodes' own IPs and pod CIDRs.
	nodes prefixMap[*identity.Address]
	// aliases maps alias CIDRs to their peers, as of peerRevision. They contain all
	// pods of a peer that is routed by address.
	aliases prefixMap[string]
	// reserved does so for real CIDRs, which may have other machines, and spare aliases.
	reserved     prefixMap[string]
	peerRevision statedb.Revision
	deleted      cache[netip.Addr, deletedPod]
}

type deletedPod struct {
	*identity.Address
	at time.Time
}

func newDirectory(tables *table.Tables, self identity.Node) (*directory, error) {
	txn := tables.DB.WriteTxn(tables.Addresses)
	defer txn.Abort()
	changes, err := tables.Addresses.Changes(txn)
	if err != nil {
		return nil, fmt.Errorf("watching addresses for flow records: %w", err)
	}
	txn.Commit()
	return &directory{
		tables: tables, cluster: self.Cluster, byAddress: len(self.PodCIDRs) == 0,
		read: tables.DB.ReadTxn(), changes: changes,
	}, nil
}

// refresh moves to the current snapshot of the tables. The channel is closed
// when an address changes.
func (d *directory) refresh(now time.Time) <-chan struct{} {
	t := d.tables
	before := d.read
	d.now, d.read = now, t.DB.ReadTxn()
	d.revision = t.Addresses.Revision(d.read) + t.Identities.Revision(d.read) + t.Peers.Revision(d.read) +
		t.Nodes.Revision(d.read)
	d.frontendRevision = t.Frontends.Revision(d.read)
	d.refreshAliases()
	if d.changes == nil {
		return nil
	}
	changes, changed := d.changes.Next(d.read)
	for change := range changes {
		switch row := &change.Object.Object; {
		case row.Endpoint != "" && change.Deleted:
			d.forgetNode(row)
			d.deleted.put(row.Prefix.Addr(), deletedPod{row, now})
		case row.Endpoint != "":
			d.forgetNode(row) // Nodes and pods may get their IPs from one subnet.
			if change.Object.IsNew() {
				continue
			}
			// A deletion is not reported if the IP is reused before it is read.
			if old, _, ok := t.Addresses.Get(before, t.Addresses.ByKey(t.Addresses.Key(*row))); ok &&
				old.Object.Endpoint != row.Endpoint && old.Object.Endpoint != "" {
				d.deleted.put(row.Prefix.Addr(), deletedPod{&old.Object, now})
			}
		case !change.Deleted:
			d.nodes.put(row.Prefix, row)
		default:
			d.forgetNode(row)
		}
	}
	return changed
}

// forgetNode removes a node's row at the prefix of another, unless it belongs to
// a different cluster.
func (d *directory) forgetNode(row *identity.Address) {
	if node := d.nodes.values[row.Prefix]; node != nil && node.Cluster == row.Cluster {
		delete(d.nodes.values, row.Prefix)
	}
}

func (d *directory) refreshAliases() {
	revision := d.tables.Peers.Revision(d.read)
	if revision == d.peerRevision {
		return
	}
	d.aliases = prefixMap[string]{}
	d.reserved = prefixMap[string]{}
	d.peerRevision = revision
	for row := range d.tables.Peers.All(d.read) {
		for _, alias := range row.Object.Aliases {
			d.aliases.put(alias.Local, row.Object.Name)
		}
		for _, cidr := range row.Object.RealIPs.Reserved() {
			d.reserved.put(cidr, row.Object.Name)
		}
	}
}

// close stops the table from keeping deleted rows for the directory.
func (d *directory) close() {
	d.changes.Close()
	d.changes = nil
}

// node returns the row of a node's own IP or pod CIDR that contains ip, or nil.
func (d *directory) node(ip netip.Addr) *identity.Address { return d.nodes.match(ip) }

// pod returns the pod that has an IP now, or nil. node is the result of d.node,
// which is nil for the pods of a cluster that is routed by address.
func (d *directory) pod(node *identity.Address, ip netip.Addr) *identity.Address {
	var cluster string
	if node == nil {
		if peer := d.reserved.match(ip); peer != "" {
			key := identity.Address{Cluster: peer, Prefix: netip.PrefixFrom(ip, ip.BitLen())}
			if pod := get(d, d.tables.Addresses, key); pod != nil {
				return pod
			}
		}
		cluster = d.aliases.match(ip)
		if cluster == "" && d.byAddress {
			cluster = d.cluster
		}
	} else if !node.Prefix.IsSingleIP() {
		cluster = node.Cluster
	}
	if cluster == "" {
		return nil
	}
	return get(d, d.tables.Addresses, identity.Address{Cluster: cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())})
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
			pod = a
			only = true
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
