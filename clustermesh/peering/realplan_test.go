package peering

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

func withNodeCIDRs(name string, id identity.ClusterID, pods string) identity.ClusterInfo {
	return current(name, id, pods+"; 172.20.0.0/16")
}

func withPools(name string, id identity.ClusterID, pods string) identity.ClusterInfo {
	return identity.ByAddressCluster(withNodeCIDRs(name, id, pods))
}

func TestRealIPsOfANewPeer(t *testing.T) {
	reluctant := withPools("west", 2, "10.2.0.0/16")
	reluctant.Capabilities = append(reluctant.Capabilities, identity.CapabilityPrefersAliases)
	for name, c := range map[string]struct {
		peer      identity.ClusterInfo
		path      identity.Path
		real, why string
	}{
		"large pools":      {peer: withPools("west", 2, "10.64.0.0/10 fd00::/32"), real: "10.64.0.0/10 fd00::/32"},
		"node CIDRs":       {peer: withNodeCIDRs("west", 2, "10.128.0.0/9"), real: "10.128.0.0/9"},
		"the same VPC":     {peer: withPools("west", 2, "10.8.0.0/16"), real: "10.8.0.0/16"},
		"another VPC":      {peer: withPools("west", 2, "10.8.0.0/16"), path: identity.PathTransit, why: "--force"},
		"a local network":  {peer: withPools("west", 2, "192.168.0.0/16"), why: "192.168.1.0/24"},
		"a wide route":     {peer: withPools("west", 2, "172.17.0.0/16"), why: "172.16.0.0/12"},
		"a shared network": {peer: withPools("west", 2, "100.70.0.0/16"), real: "100.70.0.0/16"},
		"public":           {peer: withPools("west", 2, "203.0.113.0/24"), why: "it is public"},
		"in ClusterMesh":   {peer: withPools("west", 2, "10.9.0.0/16"), real: "10.9.0.0/16"},
		"undeclared":       {peer: withPools("west", 2, ""), why: "--pod-cidr"},
		"overlap":          {peer: withPools("west", 2, "10.0.0.0/8"), why: "overlap"},
		"a third cluster":  {peer: withPools("west", 2, "10.2.0.0/16 10.5.0.0/16"), real: "10.2.0.0/16", why: "north"},
		"opted out":        {peer: reluctant, why: "aliasPodIPs"},
	} {
		north := withPools("north", 3, "10.4.0.0/14")
		plan := addressplan.Plan{
			Self: withPools("east", 1, "10.1.0.0/16"), Pool: addressplan.DefaultPool,
			Others: []records.Peer{{Cluster: north, RealIPs: identity.RealIPs{CIDRs: north.DeclaredCIDRs}}},
			Local: []addressplan.Network{
				{Range: netip.MustParsePrefix("192.168.1.0/24")}, {Range: netip.MustParsePrefix("10.8.1.0/24")},
			},
			Machines: []netip.Addr{netip.MustParseAddr("10.8.2.2")},
		}
		plan.Local = append(plan.Local, addressplan.Network{Range: netip.MustParsePrefix("10.9.1.0/24"), Pods: true})
		plan.Local = append(plan.Local,
			addressplan.Network{Range: rangesOf("172.16.0.0/12")[0]},
			addressplan.Network{Range: rangesOf("100.68.0.0/14")[0]})
		plan.Machines = append(plan.Machines, netip.MustParseAddr("100.68.0.2"))
		a, err := plan.Assign(records.Peer{Path: c.path, RealIPs: addressplan.WantsRealIPs}, c.peer)
		why := strings.Join(a.Rejected, ";")
		record := records.Peer{Cluster: c.peer, Aliases: a.Aliases, RealIPs: a.Real}
		if err != nil || fmt.Sprint(a.Real.CIDRs) != "["+c.real+"]" || !strings.Contains(why, c.why) ||
			(c.why == "" && record.HasPodAliases()) || !record.Settled(c.peer, plan.Self) {
			t.Errorf("%s: %+v, %v", name, a, err)
		}
	}
}

func TestOnlyThisClusterExtendsRealIPs(t *testing.T) {
	east := newCluster(t, "east", 1, describedAs(withNodeCIDRs("east", 1, "10.1.0.0/16")))
	west := newCluster(t, "west", 2, describedAs(withPools("west", 2, "10.2.0.0/16")))
	north := newCluster(t, "north", 3, describedAs(withPools("north", 3, "10.3.0.0/16")))
	west.mustConnect(east)
	north.mustConnect(east)
	want := func(c *cluster, real string, aliased bool) {
		t.Helper()
		if p := c.recordOf("west"); fmt.Sprint(p.RealIPs.CIDRs) != real || p.HasPodAliases() != aliased {
			t.Errorf("real IPs %+v and aliases %v, want %s", p.RealIPs, p.Aliases, real)
		}
	}
	want(north, "[10.2.0.0/16]", false) // introduced
	must(t, east.Settle(t.Context(), east.recordOf("west"), withPools("west", 2, "10.2.0.0/16 10.9.0.0/16")))
	for _, step := range []struct {
		PodIPOptions
		real    string
		aliased bool
	}{
		{PodIPOptions{Mode: addressplan.PodIPsReal, DryRun: true}, "[10.2.0.0/16]", true},
		{PodIPOptions{Mode: addressplan.PodIPsReal}, "[10.2.0.0/16 10.9.0.0/16]", false},
		{PodIPOptions{Mode: addressplan.PodIPsAlias}, "[10.2.0.0/16 10.9.0.0/16]", true},
		{PodIPOptions{Mode: addressplan.PodIPsAlias, Finish: true}, "[]", true},
	} {
		_, err := east.Decisions.SetPodIPs(t.Context(), "west", step.PodIPOptions)
		must(t, err)
		want(east, step.real, step.aliased)
	}
}

func TestDeclarationSwitchesPodIPs(t *testing.T) {
	east := newDeclaring(t, "east", 1, describedAs(withPools("east", 1, "10.1.0.0/16")))
	west := newDeclaring(t, "west", 2, describedAs(withPools("west", 2, "10.2.0.0/16")))
	declareBoth(east, west)
	sides := map[string]*declaring{"west": east, "east": west}
	for i, mode := range []addressplan.PodIPs{addressplan.PodIPsAlias, addressplan.PodIPsReal, addressplan.PodIPsAlias} {
		for peer, c := range sides {
			c.declared.mu.Lock()
			d := c.declared.all[peer]
			d.PodIPs = mode
			d.Version = fmt.Sprint(i)
			c.declared.all[peer] = d
			c.declared.mu.Unlock()
		}
		converge(t, east, west)
		for peer, c := range sides {
			if p := c.peer(peer); p.HasPodAliases() != (mode == addressplan.PodIPsAlias) ||
				(i == 0 && len(p.RealIPs.CIDRs) > 0) {
				t.Errorf("with %s, %s has the aliases %v and %+v", mode, peer, p.Aliases, p.RealIPs)
			}
		}
	}
}
