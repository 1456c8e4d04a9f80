package peering

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/version"
)

func sampleInfo(name string, id identity.ClusterID) identity.ClusterInfo {
	return identity.ClusterInfo{
		Name: name, ID: id,
		PodCIDRs:     []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(id), 0, 0}), 16)},
		ServiceCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 64, byte(id), 0}), 24)},
		Version:      version.Current(),
	}
}

func sampleSide(name string, id identity.ClusterID, peers ...knownPeer) side {
	return side{
		protocol: Protocol, mesh: "causeway", info: sampleInfo(name, id), authority: pki.Fingerprint{byte(id)},
		ring: []byte{byte(id)}, peers: peers,
	}
}

func sampleKnown(name string, id identity.ClusterID, state State) knownPeer {
	since := time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	return knownPeer{
		info: sampleInfo(name, id), state: state, since: since, authority: pki.Fingerprint{byte(id)},
		replaceable: state == Left,
	}
}

func TestConflicts(t *testing.T) {
	north := sampleKnown("north", 3, Connected)
	south := sampleKnown("south", 4, Connected)
	for _, tc := range []struct {
		name           string
		joiner, issuer side
		change         func(joiner, issuer *side)
		want           []string // a substring of each conflict
	}{
		{name: "none"},
		{name: "protocol", change: func(j, i *side) {
			i.protocol = 2
			i.mesh = "other"
		}, want: []string{"version 1 of the peering protocol and cluster west version 2: update Causeway in east"}},
		{name: "protocol of the issuer", change: func(j, i *side) { j.protocol = 2 }, want: []string{"update Causeway in west"}},
		{name: "mesh", change: func(j, i *side) { i.mesh = "prod" }, want: []string{"east is of mesh causeway and cluster west of mesh prod"}},
		{name: "itself", change: func(j, i *side) { *i = *j }, want: []string{"of this very cluster, east"}},
		{name: "authority", change: func(j, i *side) { i.authority = j.authority }, want: []string{"have the same certificate authority"}},
		{name: "name", change: func(j, i *side) { i.info.Name = "east" }, want: []string{"both clusters are called east"}},
		{name: "the same ID and CIDRs, which get aliases", change: func(j, i *side) { j.info = sampleInfo("east", 2) }},
		{name: "all at once", change: func(j, i *side) {
			j.mesh = "x"
			j.requires = []string{"a"}
		},
			want: []string{"of mesh x", "lacks a"}},
		{name: "capabilities", change: func(j, i *side) {
			i.requires = []string{"a", "b"}
			j.requires = []string{"c"}
			j.info.Capabilities = []string{"b"}
		}, want: []string{
			"cluster west lacks c, which cluster east needs", "cluster east lacks a, which cluster west needs",
		}},
		{name: "different VXLAN ports", change: func(j, i *side) {
			j.info.VXLANPort = 4799
			i.info.VXLANPort = 4789
		}},
		{name: "only one encrypts", change: func(j, i *side) {
			j.info.Encryption = "all"
			i.info.Encryption = "off"
		}},
		{name: "no family of pods in common",
			change: func(j, i *side) { j.info.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("fd01::/56")} },
			want:   []string{"pods of cluster east have IPv6 addresses only and those of cluster west IPv4 ones, so none could reach another: give one of the clusters a range of the other family"}},
		{name: "one is dual-stack", change: func(j, i *side) {
			j.info.PodCIDRs = append(j.info.PodCIDRs,
				netip.MustParsePrefix("fd01::/56"))
		}},
		{name: "no family of the underlay in common", change: func(j, i *side) {
			j.store = []string{"https://192.0.2.1:2379"}
			j.endpoints = []string{"192.0.2.1:7958"}
			i.store = []string{"[2001:db8::1]:2379"}
			i.endpoints = []string{"[2001:db8::1]:7958"}
		},
			want: []string{"cluster east is reached at IPv4 addresses only and cluster west at IPv6 ones, so their nodes cannot reach each other"}},
		{name: "one can be reached both ways", change: func(j, i *side) {
			j.store = []string{"https://192.0.2.1:2379"}
			j.endpoints = []string{"[2001:db8::2]:7958"}
			i.store = []string{"https://[2001:db8::1]:2379"}
			i.endpoints = []string{"[2001:db8::1]:7958"}
		}},
		{name: "a name may be of any family", change: func(j, i *side) {
			j.store = []string{"https://192.0.2.1:2379"}
			j.endpoints = []string{"192.0.2.1:7958"}
			i.store = []string{"https://etcd.example:2379"}
			i.endpoints = []string{"[2001:db8::1]:7958"}
		}},
		{name: "connected", joiner: sampleSide("east", 1, sampleKnown("west", 2, Connected)),
			issuer: sampleSide("west", 2, sampleKnown("east", 1, Connected)),
			want:   []string{"already connected with west since 2026-10-01T12:00:00Z: disconnect first"}},
		{name: "joining", joiner: sampleSide("east", 1,
			sampleKnown("west", 2, Joining)), want: []string{"is being connected with west since"}},
		{name: "left there", joiner: sampleSide("east", 1, sampleKnown("west", 2, Left)), issuer: sampleSide("west", 2,
			sampleKnown("east", 1, Left))},
		{name: "disconnected here only", issuer: sampleSide("west", 2, sampleKnown("east", 1, Connected))},
		{name: "another of this name there", issuer: sampleSide("west", 2, sampleKnown("east", 1, Connected)),
			change: func(j, i *side) { j.authority[1] = 1 },
			want:   []string{"west is connected with another cluster called east"}},
		{name: "a mesh already", joiner: sampleSide("east", 1, north),
			want: []string{"east is in a mesh with north already: create the token there, in east, and run connect in west instead"}},
		{name: "two meshes", joiner: sampleSide("east", 1, north), issuer: sampleSide("west", 2, south), want: []string{"meshes don't merge"}},
		{name: "the same mesh", joiner: sampleSide("east", 1, north), issuer: sampleSide("west", 2, south), change: func(j, i *side) { j.ring = i.ring }},
		{name: "known peers", joiner: sampleSide("east", 1, north), issuer: sampleSide("west", 2, north)},
		{name: "a peer that has left", joiner: sampleSide("east", 1, sampleKnown("north", 2, Left))},
	} {
		if tc.joiner.protocol == 0 {
			tc.joiner = sampleSide("east", 1)
		}
		if tc.issuer.protocol == 0 {
			tc.issuer = sampleSide("west", 2)
		}
		if tc.change != nil {
			tc.change(&tc.joiner, &tc.issuer)
		}
		got := conflicts(tc.joiner, tc.issuer)
		fits := slices.EqualFunc(got, tc.want, strings.Contains)
		if !fits {
			t.Errorf("%s: got\n%s\nwant\n%s", tc.name, strings.Join(got, "\n"), strings.Join(tc.want, "\n"))
		}
	}
}
