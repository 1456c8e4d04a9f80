package clustermesh

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/lb"
)

// meshWithPath returns a mesh with west on a path. east/node1 and north/node1
// have the addresses 172.29.1.11 and 172.29.3.11.
func meshWithPath(t *testing.T, path identity.Path) *mesh {
	m := stopped(t)
	m.follower.Path = path
	tabletest.Put(t, m.tables, m.tables.Nodes, identity.Node{
		Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"),
		PodCIDRs: prefixes("10.1.1.0/24"),
	})
	tabletest.Put(t, m.tables, m.tables.Nodes, identity.Node{
		Cluster: "north", ClusterID: 3, Name: "node1", Address: netip.MustParseAddr("172.29.3.11"),
		PodCIDRs: prefixes("10.3.1.0/24"),
	})
	return m
}

func (m *mesh) wantRefusal(part string) {
	m.t.Helper()
	if list := m.refusals.List(); len(list) != 1 || !strings.Contains(list[0].Reason, part) {
		m.t.Errorf("want one rejection with %q, got %+v", part, list)
	}
}

func TestIndirectPeerCapturesNoAddress(t *testing.T) {
	for _, path := range []identity.Path{identity.PathPublic, identity.PathTransit} {
		m := meshWithPath(t, path)
		one := node("node1", "172.29.1.11", "10.2.1.0/24")
		two := node("node2", "172.29.3.11",
			"10.2.2.0/24")
		three := node("node3", "10.1.1.5", "10.2.3.0/24")
		three.PublicAddress = netip.MustParseAddr("198.51.100.7")
		three.OtherAddress = netip.MustParseAddr("2001:db8::7")
		m.apply(5, true, clusterEvent(), nodeEvent(one), nodeEvent(two), nodeEvent(three),
			addressEvent(address("10.2.1.7", "node1", identity.Compose(2, 300))))
		if list := m.refusals.List(); len(list) > 0 {
			t.Errorf("%s: rejected %+v", path, list)
		}
		txn := m.tables.DB.ReadTxn()
		var rows []string
		for row := range m.tables.Addresses.All(txn) {
			rows = append(rows, row.Object.Prefix.String()+" "+row.Object.NodeAddress.String())
		}
		slices.Sort(rows)
		want := []string{
			"10.2.1.0/24 10.2.1.0", "10.2.1.0/32 10.2.1.0", "10.2.1.7/32 10.2.1.0",
			"10.2.2.0/24 10.2.2.0", "10.2.2.0/32 10.2.2.0", "10.2.3.0/24 10.2.3.0", "10.2.3.0/32 10.2.3.0",
		}
		if !slices.Equal(rows, want) {
			t.Errorf("%s: the address rows are %q, want %q", path, rows, want)
		}
		if real := m.tables.RealAddress(txn, "west", netip.MustParseAddr("10.2.1.0")); real != one.Address {
			t.Errorf("%s: the stand-in of node1 is for %s", path, real)
		}
	}
}

func TestIndirectNodesThatAreRejected(t *testing.T) {
	inPods := node("node2", "172.29.1.12", "10.2.2.0/24")
	inPods.PublicAddress = netip.MustParseAddr("10.1.1.5")
	for part, n := range map[string]identity.Node{
		"must be unique in a cluster":       node("node2", "172.29.1.11", "10.2.2.0/24"),
		"stand-in address 10.2.1.0":         node("node2", "172.29.1.12", "10.2.1.0/24"),
		"is inside its cluster's pod CIDRs": node("node2", "10.2.9.9", "10.2.2.0/24"),
		"is a pod or Service address here":  inPods,
	} {
		m := meshWithPath(t, identity.PathPublic)
		m.apply(5, true, clusterEvent(), nodeEvent(node("node1", "172.29.1.11", "10.2.1.0/24")), nodeEvent(n))
		m.wantRefusal(part)
	}
}

func TestIndirectPeerNeedsAnAliasForTheNodesNetwork(t *testing.T) {
	entry := putEvent(identity.ClusterKey, identity.EncodeCluster(identity.ClusterInfo{
		Name: "west", ID: 2, PodCIDRs: prefixes("172.29.0.0/16"),
		ServiceCIDRs: prefixes("100.64.128.0/18"), Version: "1",
	}))
	m := meshWithPath(t, identity.PathTransit)
	m.apply(5, true, entry)
	m.wantRefusal("contains the address 172.29.1.11 of node east/node1")

	m = meshWithPath(t, identity.PathTransit)
	m.follower.Claims.SetAliases("west", identity.Aliases{{
		Real: prefixes("172.29.0.0/16")[0], Local: prefixes("100.104.0.0/16")[0],
	}})
	m.apply(5, true, entry, nodeEvent(node("node1", "192.168.0.1", "172.29.1.0/24")))
	if !m.hasAddress(m.tables.DB.ReadTxn(), "100.104.1.0") {
		t.Errorf("the node is missing; rejected: %+v", m.refusals.List())
	}
}

func TestIndirectPeerHasClusterIPsOnlyInItsCIDR(t *testing.T) {
	m := meshWithPath(t, identity.PathTransit)
	m.apply(5, true, clusterEvent())
	inside := netip.MustParseAddr("100.64.128.9")
	s := lb.Service{ClusterIPs: []netip.Addr{netip.MustParseAddr("192.168.1.1"), inside}}
	if err := m.follower.scope.translateService(&s); err != nil || !slices.Equal(s.ClusterIPs, []netip.Addr{inside}) {
		t.Errorf("its cluster IPs are %v, %v", s.ClusterIPs, err)
	}
}
