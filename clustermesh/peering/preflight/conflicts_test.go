package preflight

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
)

func sampleSide(name string, id identity.ClusterID, peers ...KnownPeer) Side {
	return Side{
		Protocol: Protocol, Mesh: "causeway", Info: peeringtest.Cluster(name, id), Authority: pki.Fingerprint{byte(id)},
		Ring: []byte{byte(id)}, Peers: peers,
	}
}

func sampleKnown(name string, id identity.ClusterID, state records.State) KnownPeer {
	since := time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	return KnownPeer{
		Info: peeringtest.Cluster(name, id), State: state, Since: since, Authority: pki.Fingerprint{byte(id)},
		Replaceable: state == records.Left,
	}
}

func TestConflicts(t *testing.T) {
	north := sampleKnown("north", 3, records.Connected)
	south := sampleKnown("south", 4, records.Connected)
	for _, tc := range []struct {
		name           string
		joiner, issuer Side
		change         func(joiner, issuer *Side)
		want           []string // a substring of each conflict
	}{
		{name: "none"},
		{name: "protocol", change: func(j, i *Side) {
			i.Protocol = 2
			i.Mesh = "other"
		}, want: []string{"version 1 of the peering protocol and cluster west version 2: update Causeway in east"}},
		{
			name: "protocol of the issuer", change: func(j, i *Side) { j.Protocol = 2 },
			want: []string{"update Causeway in west"},
		},
		{
			name: "mesh", change: func(j, i *Side) { i.Mesh = "prod" },
			want: []string{"east is of mesh causeway and cluster west of mesh prod"},
		},
		{name: "itself", change: func(j, i *Side) { *i = *j }, want: []string{"of this very cluster, east"}},
		{
			name: "authority", change: func(j, i *Side) { i.Authority = j.Authority },
			want: []string{"have the same certificate authority"},
		},
		{name: "name", change: func(j, i *Side) { i.Info.Name = "east" }, want: []string{"both clusters are called east"}},
		{
			name:   "the same ID and CIDRs, which get aliases",
			change: func(j, i *Side) { j.Info = peeringtest.Cluster("east", 2) },
		},
		{name: "all at once", change: func(j, i *Side) {
			j.Mesh = "x"
			j.Requires = []string{"a"}
		},
			want: []string{"of mesh x", "lacks a"}},
		{name: "capabilities", change: func(j, i *Side) {
			i.Requires = []string{"a", "b"}
			j.Requires = []string{"c"}
			j.Info.Capabilities = []string{"b"}
		}, want: []string{
			"cluster west lacks c, which cluster east needs", "cluster east lacks a, which cluster west needs",
		}},
		{name: "different VXLAN ports", change: func(j, i *Side) {
			j.Info.VXLANPort = 4799
			i.Info.VXLANPort = 4789
		}},
		{name: "only one encrypts", change: func(j, i *Side) {
			j.Info.Encryption = "all"
			i.Info.Encryption = "off"
		}},
		{name: "no family of pods in common",
			change: func(j, i *Side) { j.Info.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("fd01::/56")} },
			want:   []string{"pods of cluster east have IPv6 addresses only and those of cluster west IPv4 ones, so none could reach another: give one of the clusters a range of the other family"}},
		{name: "one is dual-stack", change: func(j, i *Side) {
			j.Info.PodCIDRs = append(j.Info.PodCIDRs,
				netip.MustParsePrefix("fd01::/56"))
		}},
		{name: "no family of the underlay in common", change: func(j, i *Side) {
			j.Store = []string{"https://192.0.2.1:2379"}
			j.Endpoints = []string{"192.0.2.1:7958"}
			i.Store = []string{"[2001:db8::1]:2379"}
			i.Endpoints = []string{"[2001:db8::1]:7958"}
		},
			want: []string{"cluster east is reached at IPv4 addresses only and cluster west at IPv6 ones, so their nodes cannot reach each other"}},
		{name: "one can be reached both ways", change: func(j, i *Side) {
			j.Store = []string{"https://192.0.2.1:2379"}
			j.Endpoints = []string{"[2001:db8::2]:7958"}
			i.Store = []string{"https://[2001:db8::1]:2379"}
			i.Endpoints = []string{"[2001:db8::1]:7958"}
		}},
		{name: "a name may be of any family", change: func(j, i *Side) {
			j.Store = []string{"https://192.0.2.1:2379"}
			j.Endpoints = []string{"192.0.2.1:7958"}
			i.Store = []string{"https://etcd.example:2379"}
			i.Endpoints = []string{"[2001:db8::1]:7958"}
		}},
		{name: "connected", joiner: sampleSide("east", 1, sampleKnown("west", 2, records.Connected)),
			issuer: sampleSide("west", 2, sampleKnown("east", 1, records.Connected)),
			want:   []string{"already connected with west since 2026-10-01T12:00:00Z: disconnect first"}},
		{name: "joining", joiner: sampleSide("east", 1,
			sampleKnown("west", 2, records.Joining)), want: []string{"is being connected with west since"}},
		{name: "left there", joiner: sampleSide("east", 1, sampleKnown("west", 2, records.Left)),
			issuer: sampleSide("west", 2, sampleKnown("east", 1, records.Left))},
		{name: "disconnected here only", issuer: sampleSide("west", 2, sampleKnown("east", 1, records.Connected))},
		{name: "another of this name there", issuer: sampleSide("west", 2, sampleKnown("east", 1, records.Connected)),
			change: func(j, i *Side) { j.Authority[1] = 1 },
			want:   []string{"west is connected with another cluster called east"}},
		{name: "a mesh already", joiner: sampleSide("east", 1, north),
			want: []string{"east is in a mesh with north already: create the token there, in east, and run connect in west instead"}},
		{name: "two meshes", joiner: sampleSide("east", 1, north), issuer: sampleSide("west", 2, south), want: []string{"meshes don't merge"}},
		{
			name: "the same mesh", joiner: sampleSide("east", 1, north),
			issuer: sampleSide("west", 2, south), change: func(j, i *Side) { j.Ring = i.Ring },
		},
		{name: "known peers", joiner: sampleSide("east", 1, north), issuer: sampleSide("west", 2, north)},
		{name: "a peer that has left", joiner: sampleSide("east", 1, sampleKnown("north", 2, records.Left))},
	} {
		if tc.joiner.Protocol == 0 {
			tc.joiner = sampleSide("east", 1)
		}
		if tc.issuer.Protocol == 0 {
			tc.issuer = sampleSide("west", 2)
		}
		if tc.change != nil {
			tc.change(&tc.joiner, &tc.issuer)
		}
		got := Conflicts(tc.joiner, tc.issuer)
		fits := slices.EqualFunc(got, tc.want, strings.Contains)
		if !fits {
			t.Errorf("%s: got\n%s\nwant\n%s", tc.name, strings.Join(got, "\n"), strings.Join(tc.want, "\n"))
		}
	}
}

func TestMessagesCarryFewPodRanges(t *testing.T) {
	for _, n := range []int{0, 1, 40} {
		info := identity.ByAddressCluster(current("east", 1, "; 172.20.0.0/16"))
		for i := range n {
			info, _ = info.WithPodAddress(netip.AddrFrom4([4]byte{10, byte(i), 0, 9}))
		}
		m := ClusterMessage(info)
		if got, err := ParseCluster(m); err != nil || !slices.Equal(got.PodCIDRs, info.PodCIDRs[:min(n, 16)]) {
			t.Errorf("%d ranges arrive as %v: %v", n, got.PodCIDRs, err)
		}
	}
}

func TestNodesMayShareASubnetWithAnotherClustersPods(t *testing.T) {
	east := sampleSide("east", 1)
	west := sampleSide("west", 2)
	east.Info = identity.ByAddressCluster(current("east", 1,
		"10.0.0.0/16; 172.20.0.0/16"))
	east.Endpoints = []string{"10.0.0.11:7958"}
	west.Info = current("west", 2, "10.0.0.0/17; 172.20.0.0/16")
	west.Endpoints = []string{"10.0.200.11:7958"}
	if got := Conflicts(east, west); len(got) != 1 ||
		!strings.Contains(got[0], "east has a node at 10.0.0.11, in pod CIDR 10.0.0.0/17 of west") {
		t.Errorf("an ordinary cluster's pod CIDR must not contain nodes: %q", got)
	}
	west.Info = identity.ByAddressCluster(west.Info)
	if len(Conflicts(east, west)) > 0 {
		t.Errorf("conflicts in a shared subnet: %q", Conflicts(east, west))
	}
}

// current describes a cluster that may have peers without node CIDRs; see withRanges.
func current(name string, id identity.ClusterID, ranges string) identity.ClusterInfo {
	info := withRanges(name, id, ranges)
	info.Capabilities = append(info.Capabilities, "route-by-address")
	return info
}

func rangesOf(text string) (all []netip.Prefix) {
	for p := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}

// withRanges describes a cluster by "POD RANGES; SERVICE RANGES".
func withRanges(name string, id identity.ClusterID, text string) identity.ClusterInfo {
	info := peeringtest.Cluster(name, id)
	pods, services, _ := strings.Cut(text, ";")
	info.PodCIDRs, info.ServiceCIDRs = rangesOf(pods), rangesOf(services)
	return info
}
