package peering

import (
	"net/netip"
	"testing"

	"causeway/identity"
)

func TestDefaultPoolAvoidsVPCSubnets(t *testing.T) {
	plain := withRanges("east", 1, "10.0.0.0/16; 172.20.0.0/16")
	eks := identity.ByAddressCluster(plain)
	for name, tc := range map[string]struct {
		plan addressPlan
		want netip.Prefix
	}{
		"pod CIDRs per node":       {addressPlan{self: plain, pool: DefaultAliases}, netip.MustParsePrefix("100.64.0.0/16")},
		"by address":               {addressPlan{self: eks, pool: DefaultAliases}, netip.Prefix{}},
		"by address, its own pool": {addressPlan{self: eks, pool: []netip.Prefix{vpcSubnets}}, netip.MustParsePrefix("100.64.0.0/16")},
	} {
		if got := tc.plan.free(netip.MustParsePrefix("10.42.0.0/16"), DefaultAliases[:2]); got != tc.want {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestIndirectPeerHidesNoLocalNetwork(t *testing.T) {
	east, west := withRanges("east", 1, "10.1.0.0/16; 172.20.0.0/16"), withRanges("west", 2,
		"192.168.0.0/16; 172.21.0.0/16")
	plan := addressPlan{
		self: east, pool: DefaultAliases, local: []Network{{Range: netip.MustParsePrefix("192.168.7.0/24")}},
	}
	for name, tc := range map[string]struct {
		before Peer
		want   int
	}{
		"direct":            {Peer{Cluster: west, State: Joining}, 0},
		"transit":           {Peer{Cluster: west, State: Joining, Path: identity.PathTransit}, 1},
		"already connected": {Peer{Cluster: west, State: Connected, Path: identity.PathTransit}, 0},
	} {
		if aliases, err := plan.choose(tc.before, west); err != nil || len(aliases) != tc.want {
			t.Errorf("%s: aliases %v, %v; want %d", name, aliases, err, tc.want)
		}
	}
}
