package clustermesh

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
)

// This file applies identity.RealIPs. A pod with two addresses has an address row for
// each, but is a backend at only one. Rows change in place, without the peer's etcd.

// addressing determines a peer's local addresses.
type addressing struct {
	aliases identity.Aliases
	real    identity.RealIPs
}

func (a addressing) equal(b addressing) bool {
	return slices.Equal(a.aliases, b.aliases) && a.real.Equal(b.real)
}

// hasRealIPs reports whether either of two addressings has real IPs.
func hasRealIPs(a, b addressing) bool { return len(a.real.CIDRs)+len(b.real.CIDRs) > 0 }

// realAddress returns the real IP for either local address of a pod.
func (a addressing) realAddress(local netip.Addr) netip.Addr {
	for _, aliases := range []identity.Aliases{a.aliases, a.real.Spare} {
		if real, ok := aliases.Real(local); ok {
			return real
		}
	}
	return local
}

func (sc *clusterScope) addressing() addressing { return addressing{sc.aliases(), sc.real} }

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// localAddresses returns the one or two addresses of the pod with a real IP.
func (sc *clusterScope) localAddresses(real netip.Addr) []netip.Prefix {
	if both := sc.dual.Within(single(real)); both != nil {
		return both.Locals()
	}
	return []netip.Prefix{single(sc.aliases().Local(real))}
}

// checkFree rejects a real IP that is known to be another machine's. The CIDRs of a
// peer that is routed by address may be subnets that it shares.
func (sc *clusterScope) checkFree(txn statedb.ReadTxn, ip netip.Addr) error {
	if !inRanges(sc.real.CIDRs, ip) || !sc.info.ByAddress() {
		return nil
	}

	t := sc.cfg.Tables
	self := sc.cfg.Self.Cluster
	if node, ok := t.NodeAt(txn, ip); ok {
		return fmt.Errorf("pod IP %s of cluster %s is the address of node %s",
			ip, sc.cfg.Cluster, node)
	}

	key := t.Addresses.Key(identity.Address{Cluster: self, Prefix: single(ip)})
	if _, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(key)); ok {
		return fmt.Errorf("pod IP %s of cluster %s is in use in cluster %s",
			ip, sc.cfg.Cluster, self)
	}

	if sc.cfg.StoreAt != nil {
		if owner, ok := sc.cfg.StoreAt(ip); ok {
			return fmt.Errorf("pod IP %s of cluster %s is the address of cluster %s's etcd",
				ip, sc.cfg.Cluster, owner)
		}
	}
	return nil
}

// putPod writes the address or claim of the pod with a real IP.
func (sc *clusterScope) putPod(
	txn statedb.WriteTxn, a identity.Address, real netip.Addr,
) (err error) {
	for _, a.Prefix = range sc.localAddresses(real) {
		switch {
		case !sc.info.ByAddress():
			_, err = table.Put(txn, sc.cfg.Tables.Addresses, a, table.Equal)
		case sc.checkFree(txn, a.Prefix.Addr()) == nil:
			err = table.PutClaim(txn, sc.cfg.Tables, a)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// setRanges sets the fields of a node that derive from its cluster's CIDRs.
func (sc *clusterScope) setRanges(n *identity.Node) {
	n.Dual = sc.dual.Within(n.OwnPodCIDRs()...)
	if n.Numbered() {
		n.Ranges = sc.ranges
		n.Dual = sc.dual
	}
}

// readdress rewrites the rows that were written with another addressing, and removes
// those that checkFree rejects.
func (sc *clusterScope) readdress(txn statedb.WriteTxn, before addressing) error {
	return errors.Join(sc.readdressNodes(txn), sc.readdressPods(txn, before), sc.readdressBackends(txn, before))
}

func (sc *clusterScope) readdressNodes(txn statedb.WriteTxn) (failed error) {
	for _, n := range sc.nodes(txn) {
		n.PodCIDRs, n.RealPodCIDRs, n.Address = n.OwnPodCIDRs(), nil, n.OwnAddress()
		n, err := sc.aliases().LocalNode(n)
		if err == nil {
			n = n.WithPath(n.Path)
			sc.setRanges(&n)
			_, err = table.Put(txn, sc.cfg.Tables.Nodes, n, table.Equal)
		}
		if err == nil {
			err = table.PutNodeAddresses(txn, sc.cfg.Tables, n)
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

func (sc *clusterScope) readdressPods(txn statedb.WriteTxn, before addressing) error {
	t := sc.cfg.Tables
	rows := sc.cfg.Tables.Addresses
	if sc.info.ByAddress() {
		rows = t.Claims
	}

	for _, row := range statedb.Collect(rows.Prefix(txn, rows.ByKey(sc.cfg.Cluster+"/"))) {
		a := row.Object
		ip := row.Object.Prefix.Addr()
		if a.Identity.Reserved() {
			continue
		}

		real := before.realAddress(ip)
		if taken := sc.checkFree(txn, sc.aliases().Local(real)); taken != nil {
			sc.cfg.Refusals.Add(a.Cluster, identity.ClaimKey(a.Cluster, a.Node, real), taken)
		}

		var err error
		usable := inRanges(sc.info.PodCIDRs, real)
		if usable {
			err = sc.putPod(txn, a, real)
		}

		switch {
		case err != nil, usable && slices.Contains(sc.localAddresses(real), a.Prefix) && sc.checkFree(txn, ip) == nil:
		case sc.info.ByAddress():
			err = table.DropClaim(txn, t, identity.NodeName{Cluster: a.Cluster, Node: a.Node}, ip)
		default:
			err = table.Remove(txn, rows, rows.Key(a))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (sc *clusterScope) readdressBackends(txn statedb.WriteTxn, before addressing) error {
	t := sc.cfg.Tables
	var moved, former []lb.Backend
	for b := range t.EachListed(txn) {
		if b.Cluster != sc.cfg.Cluster {
			continue
		}

		real := before.realAddress(b.Address)
		local := sc.aliases().Local(real)
		usable := inRanges(sc.info.PodCIDRs, real) && sc.checkFree(txn, local) == nil
		if usable && local == b.Address {
			continue
		}

		former = append(former, b)
		b.Address = local
		b.Real = real
		if local == real {
			b.Real = netip.Addr{}
		}
		if usable {
			moved = append(moved, b)
		}
	}

	// Additions first, so that no Service is empty in between.
	for _, b := range moved {
		if err := table.PutBackend(txn, t, b); err != nil {
			return err
		}
	}

	for _, b := range former {
		if err := table.RemoveBackend(txn, t, b); err != nil {
			return err
		}
	}
	return nil
}

// neighbors are the nodes and local pods within a peer's real CIDRs, as of the
// tables' revisions.
type neighbors struct {
	ips       map[netip.Addr]bool
	revisions [2]statedb.Revision
}

// hasNewNeighbor reports whether checkFree may reject more than at the last call.
func (sc *clusterScope) hasNewNeighbor(txn statedb.ReadTxn) (found bool) {
	if len(sc.real.CIDRs) == 0 || !sc.info.ByAddress() {
		return false
	}

	t := sc.cfg.Tables
	now := neighbors{
		ips: map[netip.Addr]bool{}, revisions: [2]statedb.Revision{t.Nodes.Revision(txn)},
	}
	_, _, podsToo := overlap(sc.cfg.Claims.Self().PodCIDRs, sc.real.CIDRs)
	if podsToo {
		now.revisions[1] = t.Claims.Revision(txn)
	}

	if now.revisions == sc.neighbors.revisions {
		return false
	}

	add := func(ip netip.Addr) {
		if inRanges(sc.real.CIDRs, ip) {
			now.ips[ip], found = true, found || !sc.neighbors.ips[ip]
		}
	}
	for row := range t.Nodes.All(txn) {
		add(row.Object.Address)
		add(row.Object.OtherAddress)
	}

	if podsToo {
		for row := range t.Claims.Prefix(txn, t.Claims.ByKey(sc.cfg.Self.Cluster+"/")) {
			add(row.Object.Prefix.Addr())
		}
	}
	sc.neighbors = now
	return found
}

// followRealIPs applies the last call of Claims.SetAddressing, and takes back the
// real IPs that a node or a local pod has got since they were accepted.
func (f *Follower) followRealIPs() {
	sc := f.scope
	if sc.info == nil {
		return
	}

	have := sc.addressing()
	want := f.Claims.addressingOf(f.Cluster)
	changed := hasRealIPs(have, want) && !have.equal(want)
	evict := sc.hasNewNeighbor(f.Tables.DB.ReadTxn())
	if !changed && !evict {
		return
	}

	txn := f.writeTxn()
	defer txn.Abort()
	var err error
	if changed { // Not put, which would forget a later entry that is waiting.
		err = f.acceptCluster(txn, identity.ClusterKey, sc.entry)
	}
	if errors.Is(err, errMissingDependency) || errors.Is(err, errOverlap) {
		err = nil // State.Overlaps has the record updated.
	}
	if evict {
		err = errors.Join(err, sc.readdress(txn, sc.addressing()))
	}
	if err != nil {
		f.Refusals.Add(f.Cluster, identity.ClusterKey, err)
	}

	f.retryWaiting(txn)
	f.commit(txn)
	f.report(kvstore.Batch{})
}
