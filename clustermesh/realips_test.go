package clustermesh

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// West has declared 10.0.0.0/24, which also has a node, the etcd and a pod of east.
func TestRealIPsOfOtherMachinesAreRejected(t *testing.T) {
	m := stopped(t)
	east := inVPC("east", 1, "10.0.1.0/24")
	east.PodCIDRs = prefixes("10.0.0.0/16")
	m.follower.Claims = NewClaims(east)
	m.follower.Claims.SetAddressing("west", aliasList("172.20.0.0/16", "100.105.0.0/16"),
		identity.RealIPs{CIDRs: prefixes("10.0.0.0/24"), Preferred: true})
	m.follower.StoreAt = func(ip netip.Addr) (string, bool) { return "east", ip.String() == "10.0.0.3" }
	add := func(cluster, nodeIP, podIP string) {
		txn := m.follower.writeTxn()
		defer txn.Commit()
		pod := claimOf(podIP, nodeIP, 1)
		pod.Cluster = "east"
		_, err := table.Put(txn, m.tables.Nodes,
			identity.Node{Cluster: cluster, Name: nodeIP, Address: netip.MustParseAddr(nodeIP)}, table.Equal)
		if err == nil {
			err = table.PutClaim(txn, m.tables, pod)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	add("east", "10.0.0.1", "10.0.0.2")
	m.apply(5, true, wroteInfo(inVPC("west", 2, "10.0.0.0/24", "10.9.0.0/24")), nodeEvent(numbered(1)))
	rejected := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.11", "10.9.0.1", "10.0.0.4", "10.0.0.5"}
	for _, ip := range append(rejected, "10.0.0.7") {
		m.apply(6, false, wroteClaim(claimOf(ip, "node1", 1)))
	}
	m.follower.followRealIPs()
	if m.ownerOf("10.0.0.4") == "" || m.ownerOf("10.0.0.5") == "" {
		t.Fatal("free addresses were rejected")
	}
	add("north", "10.0.0.4", "10.0.0.5")
	m.follower.followRealIPs()
	for _, ip := range rejected {
		if m.ownerOf(ip) != "" {
			t.Errorf("west has %s", ip)
		}
	}
	if m.ownerOf("10.0.0.7") == "" {
		t.Error("west has lost its own pod")
	}
	if ranges := m.follower.Claims.Ranges(); inRanges(ranges, netip.MustParseAddr("10.0.0.99")) {
		t.Errorf("the database is in the blackholes %v", ranges)
	}
}
