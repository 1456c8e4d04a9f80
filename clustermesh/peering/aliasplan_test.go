package peering

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/version"
)

func TestNewPeerHidesNoLocalNetwork(t *testing.T) {
	east := withRanges("east", 1, "10.1.0.0/16; 172.20.0.0/16")
	west := withRanges("west", 2, "192.168.0.0/16; 172.21.0.0/16")
	subnet := rangesOf("192.168.7.0/24")[0]
	direct := records.Peer{Cluster: west, State: records.Joining}
	transit := records.Peer{Cluster: west, State: records.Joining, Path: identity.PathTransit}

	for name, tc := range map[string]struct {
		before  records.Peer
		network addressplan.Network
		want    int
	}{
		"a subnet":                 {direct, addressplan.Network{Range: subnet}, 1},
		"a wide route":             {direct, addressplan.Network{Range: rangesOf("172.16.0.0/12")[0]}, 1},
		"a server":                 {direct, addressplan.Network{Range: rangesOf("192.168.7.7/32")[0], Reached: true}, 1},
		"a route of ClusterMesh":   {direct, addressplan.Network{Range: subnet, Pods: true}, 0},
		"not masqueraded":          {direct, addressplan.Network{Range: subnet, Assumed: true}, 0},
		"transit":                  {transit, addressplan.Network{Range: subnet}, 1},
		"transit, not masqueraded": {transit, addressplan.Network{Range: subnet, Assumed: true}, 1},
		"already connected": {
			records.Peer{Cluster: west, State: records.Connected}, addressplan.Network{Range: subnet}, 0,
		},
	} {
		plan := addressplan.Plan{Self: east, Pool: addressplan.DefaultPool, Local: []addressplan.Network{tc.network}}
		if aliases, err := plan.Choose(tc.before, west); err != nil || len(aliases) != tc.want {
			t.Errorf("%s: aliases %v, %v; want %d", name, aliases, err, tc.want)
		}
	}
}

func TestExistingConnectionKeepsItsAddresses(t *testing.T) {
	west := withRanges("west", 2, "10.42.0.0/16; 198.51.100.0/24")
	old := identity.Aliases{{Real: west.PodCIDRs[0], Local: rangesOf("100.104.0.0/16")[0]}}
	plan := addressplan.Plan{Self: withRanges("east", 1, k3s), Pool: addressplan.DefaultPool}

	aliases, err := plan.Choose(records.Peer{Cluster: west, State: records.Connected, Aliases: old}, west)
	if err != nil || !slices.Equal(aliases, old) {
		t.Errorf("the aliases are %v, %v", aliases, err)
	}

	expired := records.Peer{Cluster: west, State: records.Connected, Authority: "CA"}
	expired.SetAliases(old)
	renewed := records.Peer{Authority: "CA"}
	peerstore.Terms{Earlier: peerstore.Snapshot{State: peerstore.State{Record: &expired}}}.ApplyAddresses(&renewed)
	if !slices.Equal(renewed.Aliases, old) {
		t.Errorf("a renewal starts with the aliases %v", renewed.Aliases)
	}
}

func TestPoolFollowsTheOldestAgent(t *testing.T) {
	tailscale := []addressplan.Network{{Range: rangesOf("100.64.0.0/10")[0]}}
	for name, tc := range map[string]struct {
		release  string
		networks []addressplan.Network
		want     string
	}{
		"current":             {version.Current(), tailscale, "244.0.0.0/16"},
		"previous":            {version.Previous, nil, "100.104.0.0/16"},
		"previous, Tailscale": {version.Previous, tailscale, "198.18.0.0/16"},
	} {
		east := newK3s(t, "east", 1, func(c *cluster) {
			c.Networks = func() ([]addressplan.Network, error) { return tc.networks, nil }
		})
		must(t, east.Store.Put(t.Context(), identity.NodeKey("east", "other"), identity.EncodeNode(identity.Node{
			Cluster: "east", ClusterID: 1, Name: "other", Address: netip.MustParseAddr("192.0.2.1"), Instance: "other",
			Release: tc.release, PodCIDRs: rangesOf("10.42.1.0/24"), Incarnation: 1, Sequence: 1,
		})))

		plan, err := (&localCluster{Config: &east.Config}).addressPlanFor(t.Context(), preflight.Side{})
		must(t, err)
		if got := plan.Free(rangesOf("10.42.0.0/16")[0], nil).String(); got != tc.want {
			t.Errorf("%s: the alias is %s, want %s", name, got, tc.want)
		}
	}

	if sent := addressplan.SentPool(addressplan.DefaultPool); records.OverlapsAny(addressplan.DefaultPool[0], sent) ||
		!slices.Equal(addressplan.ReceivedPool(sent), addressplan.DefaultPool) {
		t.Errorf("a CA holder gets the pool %v", sent)
	}
}

// Each of two nodes knows only one of the networks.
func TestEveryNodeIsAsked(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	east.agentConfig.Networks = func() ([]addressplan.Network, error) {
		return []addressplan.Network{{Range: rangesOf("100.64.2.0/25")[0], Use: "a route"}}, nil
	}
	east.addNode("routed", "127.0.0.1:0")
	east.agentConfig.Networks = func() ([]addressplan.Network, error) { return nil, nil }
	east.agentConfig.Reached = func([]netip.Prefix) []addressplan.Network {
		return []addressplan.Network{{Range: rangesOf("10.2.1.4/32")[0], Use: "a connection", Reached: true}}
	}
	east.addNode("client", "127.0.0.1:0")

	west.mustConnect(east.cluster)
	const want = "10.2.0.0/16 is 244.0.0.0/16, 100.64.2.0/24 is 244.1.0.0/24"
	if got := east.recordOf("west").Aliases.String(); !strings.HasPrefix(got, want) {
		t.Errorf("east has %q, want %s", got, want)
	}
}

func TestFlatNetworkKeepsRealIPs(t *testing.T) {
	east := withRanges("east", 1, "10.1.0.0/16; 172.20.0.0/16")
	west := withRanges("west", 2, "10.2.0.0/16; 172.21.0.0/16")
	node := netip.MustParseAddr("192.168.0.21")
	router := netip.MustParseAddr("192.168.0.1")
	route := func(to string, via netip.Addr) addressplan.Network {
		return addressplan.Network{Range: rangesOf(to)[0], Via: via}
	}
	reached := func(ip string) addressplan.Network {
		return addressplan.Network{Range: rangesOf(ip + "/32")[0], Reached: true}
	}
	toPods := route("10.2.1.0/24", node)

	for name, tc := range map[string]struct {
		path    identity.Path
		local   []addressplan.Network
		aliases int
	}{
		"a route to its node":    {local: []addressplan.Network{toPods, reached("10.2.1.4")}},
		"a server beside it":     {local: []addressplan.Network{toPods, reached("10.2.2.4")}, aliases: 1},
		"another node's route":   {local: []addressplan.Network{toPods, route("10.2.1.0/24", router)}, aliases: 1},
		"the node is a router":   {local: []addressplan.Network{toPods, route("10.9.0.0/16", node)}, aliases: 1},
		"equal IPs, another LAN": {path: identity.PathTransit, local: []addressplan.Network{toPods}, aliases: 1},
	} {
		plan := addressplan.Plan{Self: east, Pool: addressplan.DefaultPool, Local: tc.local, Machines: []netip.Addr{node}}
		a, err := plan.Assign(records.Peer{Cluster: west, State: records.Joining, Path: tc.path}, west)
		if err != nil || len(a.Aliases) != tc.aliases {
			t.Errorf("%s: aliases %v, %v; want %d", name, a.Aliases, err, tc.aliases)
		}
	}
}
