package addressplan

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

func TestChooseAliases(t *testing.T) {
	for name, tc := range map[string]struct {
		history     []string // the peer's successive CIDRs
		pool, route string
		want        string
	}{
		"different":          {history: []string{kubeadm}},
		"the same":           {history: []string{k3s}, want: "10.42.0.0/16 is 244.0.0.0/16, 10.43.0.0/16 is 244.1.0.0/16"},
		"services alone":     {history: []string{"10.7.0.0/16; 10.43.0.0/24"}, want: "10.43.0.0/24 is 244.0.0.0/24"},
		"pods over both":     {history: []string{"10.40.0.0/14; 10.7.0.0/24"}, want: "10.40.0.0/14 is 244.0.0.0/14"},
		"a third cluster's":  {history: []string{"10.3.128.0/17; 10.7.0.0/24"}, want: "10.3.128.0/17 is 244.0.0.0/17"},
		"its own in the way": {history: []string{"10.42.0.0/16; 100.104.0.0/24"}, pool: "100.104.0.0/13", want: "10.42.0.0/16 is 100.105.0.0/16"},
		"a route in the way": {history: []string{"10.42.0.0/16; 10.7.0.0/24"}, route: "244.0.9.0/24", want: "10.42.0.0/16 is 244.1.0.0/16"},
		"grown into ours":    {history: []string{"10.40.0.0/15; 10.7.0.0/24", "10.40.0.0/14; 10.7.0.0/24"}, want: "10.42.0.0/15 is 244.0.0.0/15"},
		"grown out of ours":  {history: []string{"10.42.0.0/15; 10.7.0.0/24", "10.40.0.0/14; 10.7.0.0/24"}, want: "10.42.0.0/15 is 244.0.0.0/15, 10.40.0.0/15 is 244.2.0.0/15"},
		"grown into its name": {history: []string{"10.42.0.0/16; 10.7.0.0/24", "10.42.0.0/16 100.104.0.0/16; 10.7.0.0/24"},
			pool: "100.104.0.0/13", want: "10.42.0.0/16 is 100.104.0.0/16, 100.104.0.0/16 is 100.105.0.0/16"},
		"given up": {history: []string{k3s, "10.7.0.0/16; 10.43.0.0/16"}, want: "10.43.0.0/16 is 244.1.0.0/16, 10.7.0.0/16 is 244.0.0.0/16"},
		"added later": {history: []string{"10.7.0.0/16; 10.8.0.0/24", "10.7.0.0/16 10.9.0.0/16; 192.168.50.0/24"},
			want: "10.9.0.0/16 is 244.0.0.0/16, 192.168.50.0/24 is 244.1.0.0/24"},
		"public": {history: []string{"10.7.0.0/16 2001:db8::/48; 198.51.100.0/24"},
			want: "2001:db8::/48 is fdca:5e00::/48, 198.51.100.0/24 is 244.0.0.0/24"},
		"partly public":               {history: []string{"172.0.0.0/11; 10.7.0.0/24"}, want: "172.0.0.0/11 is 244.0.0.0/11"},
		"tunnel addresses in the way": {history: []string{"64.0.0.0/16; 10.7.0.0/24"}, want: "64.0.0.0/16 is 244.1.0.0/16"},
		"no room": {history: []string{k3s}, pool: "198.18.0.0/15", route: "198.19.0.0/24",
			want: "east has no free /16 for the alias of west's 10.43.0.0/16: add an unused CIDR to peering.aliases of east (clustermesh upgrade --aliases); " +
				"the pool is [198.18.0.0/15], and 198.19.0.0/24 is in use (a route)"},
	} {
		t.Run(name, func(t *testing.T) {
			plan := Plan{
				Self: withRanges("east", 1, k3s), Others: []records.Peer{{Cluster: peeringtest.Cluster("north", 3)}},
				Pool: DefaultPool,
			}
			if tc.pool != "" {
				plan.Pool = rangesOf(tc.pool)
			}
			for _, r := range rangesOf(tc.route) {
				plan.Networks = append(plan.Networks, Network{Range: r, Use: "a route"})
			}
			var west records.Peer
			var got string
			for _, text := range tc.history {
				now := withRanges("west", 2, text)
				aliases, err := plan.Choose(west, now)
				west, got = (records.Peer{Cluster: now, Aliases: aliases}), aliases.String()
				if err != nil {
					got = err.Error()
				}
			}
			if got != tc.want {
				t.Errorf("got  %s\nwant %s", got, tc.want)
			}
		})
	}
}

// The figures of docs/use/networks.md#overlapping-cidrs.
func TestHowManyPeersTheDefaultHolds(t *testing.T) {
	for text, want := range map[string]int{k3s: 255, kubeadm: 48} {
		plan := Plan{Self: withRanges("east", 1, text), Pool: DefaultPool}
		for range 255 {
			info := withRanges("west", 2, text)
			if aliases, err := plan.Choose(records.Peer{}, info); err == nil {
				plan.Others = append(plan.Others, records.Peer{Cluster: info, Aliases: aliases})
			}
		}
		if len(plan.Others) != want {
			t.Errorf("%d peers with %s, want %d", len(plan.Others), text, want)
		}
	}
}

// Whatever changes a peer's CIDRs go through, no address is ambiguous, and an
// address that remains keeps its alias.
func TestAliasesOfAnyHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	peers := make([]records.Peer, 4)
	for step := range 2000 {
		at := netip.AddrFrom4([4]byte{10, 42, byte(random.IntN(32)), 0})
		if random.IntN(4) == 0 {
			at = netip.AddrFrom4([4]byte{100, 104, byte(random.IntN(32)), 0})
		}
		now := withRanges("west", 2, netip.PrefixFrom(at, 19+random.IntN(5)).Masked().String()+"; 10.43.0.0/24")
		i := random.IntN(len(peers))
		plan := Plan{
			Self: withRanges("east", 1, "10.42.0.0/22; 10.43.0.0/24"), Others: slices.Concat(peers[:i], peers[i+1:]),
			Pool: rangesOf("100.104.0.0/13"), // A peer can have its CIDRs in this one.
		}
		before := peers[i]
		aliases, err := plan.Choose(before, now)
		must(t, err)
		if len(before.Cluster.PodCIDRs) > 0 && before.Cluster.PodCIDRs[0].Contains(at) &&
			before.Aliases.Local(at) != aliases.Local(at) {
			t.Fatalf("step %d: %s was %s, and is %s", step, at, before.Aliases.Local(at), aliases.Local(at))
		}
		peers[i] = records.Peer{Cluster: now, Aliases: aliases}
		all := plan.Self.Ranges()
		for _, p := range peers {
			for _, local := range p.Aliases.LocalRanges(p.Cluster.Ranges()) {
				if records.OverlapsAny(local, all) {
					t.Fatalf("step %d: %s overlaps one of %v", step, local, all)
				}
				all = append(all, local)
			}
		}
	}
}

const (
	k3s     = "10.42.0.0/16; 10.43.0.0/16"
	kubeadm = "10.244.0.0/16; 10.96.0.0/12"
)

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

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
