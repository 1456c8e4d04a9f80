package identity

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/validate"
)

func cidrs(text string) (all []netip.Prefix) {
	for p := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}

func byAddress(pods, services string) ClusterInfo {
	return ByAddressCluster(ClusterInfo{
		Name: "east", ID: 1, Version: "1", PodCIDRs: cidrs(pods), ServiceCIDRs: cidrs(services),
	})
}

func TestDiscoveredRanges(t *testing.T) {
	for name, c := range map[string]struct{ configured, services, pods, want string }{
		"none yet":                   {"", "10.96.0.0/12", "", ""},
		"a VPC":                      {"", "172.20.0.0/16", "10.0.1.7 10.0.200.9", "10.0.0.0/16"},
		"a secondary CIDR":           {"10.0.0.0/18", "172.20.0.0/16", "10.0.1.7 100.64.3.3", "10.0.0.0/18 100.64.0.0/16"},
		"beside a configured CIDR":   {"10.0.0.0/18", "172.20.0.0/16", "10.0.70.1", "10.0.0.0/18 10.0.64.0/18"},
		"a /8 around the Services":   {"10.0.0.0/8", "10.96.0.0/12", "10.0.3.4 10.1.0.9", "10.0.0.0/16 10.1.0.0/16"},
		"beside the Services":        {"", "10.0.0.0/24", "10.0.5.5", "10.0.4.0/22"},
		"IPv6":                       {"", "fd00:1::/112", "2001:db8:1:2::9", "2001:db8:1::/48"},
		"inside the Services: never": {"", "10.0.0.0/24", "10.0.0.5", ""},
	} {
		t.Run(name, func(t *testing.T) {
			info := byAddress(c.configured, c.services)
			for pod := range strings.FieldsSeq(c.pods) {
				info, _ = info.WithPodAddress(netip.MustParseAddr(pod))
			}
			if err := CheckCluster(info); err != nil || !slices.Equal(info.PodCIDRs, cidrs(c.want)) {
				t.Errorf("got %v (%v), want %s", info.PodCIDRs, err, c.want)
			}
		})
	}
}

// Calico picks blocks from all over its pool.
func TestScatteredPodsNeedBoundedAliasSpace(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	info := byAddress("10.0.0.0/8", "10.96.0.0/12")
	for range 1000 {
		pod := netip.AddrFrom4([4]byte{10, byte(random.Uint32()), byte(random.Uint32()), 9})
		grown, ok := info.WithPodAddress(pod)
		if !slices.Equal(grown.PodCIDRs[:len(info.PodCIDRs)], info.PodCIDRs) ||
			ok != containsAddr(grown.PodCIDRs, pod) {
			t.Fatalf("%s turned %v into %v (%t)", pod, info.PodCIDRs, grown.PodCIDRs, ok)
		}
		info = grown
	}
	size := 0
	for _, p := range info.PodCIDRs {
		size += 1 << (32 - p.Bits())
	}
	if _, err := DecodeCluster(ClusterKey, EncodeCluster(info)); err != nil || len(info.PodCIDRs) != MaxPodRanges ||
		size >= 13<<16 {
		t.Errorf("%d ranges with %d addresses: %v", len(info.PodCIDRs), size, err)
	}
}

func TestMergedRangesKeepTheStoredOnes(t *testing.T) {
	got := byAddress("10.0.0.0/17", "10.96.0.0/12").WithPodRanges(cidrs(
		"10.0.0.0/16 10.0.3.0/24 10.96.0.0/16 10.7.0.0/16"))
	if want := cidrs("10.0.0.0/17 10.0.128.0/17 10.7.0.0/16"); !slices.Equal(got.PodCIDRs, want) {
		t.Errorf("got %v, want %v", got.PodCIDRs, want)
	}
}

func numberedNode(cluster ClusterID, number uint16, families ...Family) Node {
	return Node{
		Cluster: "east", ClusterID: cluster, Name: "node1", Address: netip.MustParseAddr("10.0.0.11"), Instance: "a",
		Number: number, Families: families, Incarnation: 1,
	}
}

func TestNumberedAddressesAreUniqueAndReserved(t *testing.T) {
	seen := map[netip.Addr]bool{}
	for _, cluster := range []ClusterID{1, 2, 128, 129, 255} {
		for _, number := range []uint16{1, 2, 255, 256, 1 << 14, MaxNodeNumber} {
			for _, family := range []Family{IPv4, IPv6} {
				n := numberedNode(cluster, number, family)
				n.AddressAliased = true
				own := []netip.Addr{n.PodSide(), n.TunnelAddress(0), n.TunnelAddress(1)}
				if family == IPv4 {
					own = append(own, n.AddressAliases()[0].Local.Addr())
				}
				for _, a := range own {
					if seen[a] || FamilyOf(a) != family || !containsAddr(MeshTunnelRanges, a) ||
						a.String() == "255.255.255.255" {
						t.Errorf("node %d of cluster %d has %s", number, cluster, a)
					}
					seen[a] = true
				}
			}
		}
	}
}

func TestNumberedNodeEntries(t *testing.T) {
	withCIDR := numberedNode(1, 7, IPv4)
	withCIDR.PodCIDRs = cidrs("10.1.1.0/24")
	for reason, n := range map[string]Node{
		"":                        numberedNode(1, 7, IPv6, IPv4),
		"is not between 1 and":    numberedNode(1, MaxNodeNumber+1, IPv4),
		"families must list":      numberedNode(1, 7, IPv4, IPv4),
		"0 pod CIDRs":             numberedNode(1, 0, IPv4),
		"both a node number and ": withCIDR,
	} {
		got, err := DecodeNode(NodeKey("east", "node1"), EncodeNode(n))
		if (reason == "" && (err != nil || !slices.Equal(got.PodSides(), n.PodSides()))) ||
			(reason != "" && (err == nil || !strings.Contains(err.Error(), reason))) {
			t.Errorf("%+v: got %v, want %q", n, err, reason)
		}
	}
	first := numberedNode(1, 7, IPv4)
	second := numberedNode(1, 7, IPv4)
	second.Name = "node2"
	second.Address = netip.MustParseAddr("10.0.0.12")
	channel := Channel{Cluster: "east", ID: 1, PodCIDRs: cidrs("10.0.0.0/16"), ByAddress: true, Nodes: NodeList{first}}
	if err := channel.CheckNode(first); err != nil {
		t.Errorf("a node in its pods' subnet: %v", err)
	}
	if err := channel.CheckNode(second); err == nil ||
		!strings.Contains(err.Error(), "node number 7 is already used by node east/node1") {
		t.Errorf("a second node with the number: %v", err)
	}
	channel.ByAddress = false
	if err := channel.CheckNode(first); err == nil || !strings.Contains(err.Error(), "routeByAddress") {
		t.Errorf("a numbered node in an ordinary cluster: %v", err)
	}
}

func TestClaimEntries(t *testing.T) {
	ip := netip.MustParseAddr("10.0.1.7")
	claim := Address{
		Prefix: netip.PrefixFrom(ip, 32), Identity: Compose(1, 300), Node: "node1", Claimed: 5,
		Incarnation: 1,
	}
	untimed := claim
	untimed.Claimed = 0
	for _, c := range []struct {
		key    string
		claim  Address
		reason string
	}{
		{ClaimKey("east", "node1", ip), claim, ""},
		{ClaimKey("east", "node2", ip), claim, "the value is for node node1"},
		{ClaimKey("east", "node1", ip.Next()), claim, "the value is for address 10.0.1.7"},
		{ClaimKey("east", "node1", ip), untimed, "timestamp is missing"},
		{ClaimsPrefix("east") + "10.0.1.7", claim, "the key is not"},
	} {
		got, err := DecodeClaim(c.key, EncodeAddress(c.claim))
		if (c.reason == "" && (err != nil || got.Claimed != 5)) ||
			(c.reason != "" && (err == nil || !strings.Contains(err.Error(), c.reason))) {
			t.Errorf("%s: got %v, want %q", c.key, err, c.reason)
		}
	}
}

func TestNextClaimDoesNotTrustTheClock(t *testing.T) {
	now := time.Unix(1_790_000_000, 0)
	for _, c := range []struct {
		at           time.Time
		latest, want uint64
	}{
		{now, 0, uint64(now.UnixNano())},
		{now.Add(-time.Hour), uint64(now.UnixNano()), uint64(now.UnixNano()) + 1},
		{time.Unix(-5, 0), 0, 1},
		{now, math.MaxInt64, math.MaxInt64},
	} {
		if got := NextClaim(c.at, c.latest); got != c.want {
			t.Errorf("NextClaim(%s, %d) = %d, want %d", c.at, c.latest, got, c.want)
		}
	}
}

func TestNodeLabel(t *testing.T) {
	seen := map[string]bool{}
	for _, name := range []string{
		"node1", "ip-10-0-1-2.ec2.internal", "ip-10-0-1-2.eu-west-1.compute.internal", strings.Repeat("a", 200), strings.Repeat("a", 201),
	} {
		label := NodeLabel(name)
		if err := validate.Name("node", label); err != nil || seen[label] || NodeLabel(label) != label ||
			label[:5] != name[:5] {
			t.Errorf("%s became %s: %v", name, label, err)
		}
		seen[label] = true
	}
	if !seen["node1"] {
		t.Error("a DNS label was changed")
	}
}
