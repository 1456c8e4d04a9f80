package peering

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
)

// current describes a cluster that may have peers without node CIDRs; see withRanges.
func current(name string, id identity.ClusterID, ranges string) identity.ClusterInfo {
	info := withRanges(name, id, ranges)
	info.Capabilities = append(info.Capabilities, "route-by-address")
	return info
}

func describedAs(info identity.ClusterInfo) func(*cluster) {
	return func(c *cluster) {
		c.Cluster = func() identity.ClusterInfo { return info }
		if info.ByAddress() {
			c.Requires = []string{"route-by-address"}
		}
	}
}

func TestRoutingByAddressAliasesEverything(t *testing.T) {
	eks := identity.ByAddressCluster(current("east", 1, "; 172.20.0.0/16"))
	east := newCluster(t, "east", 1, describedAs(eks))
	west := newCluster(t, "west", 2, describedAs(current("west", 2, k3s)))
	west.mustConnect(east)
	const want = "10.42.0.0/16 is 244.0.0.0/16, 10.43.0.0/16 is 244.1.0.0/16"
	if got := east.recordOf("west").Aliases.String(); got != want {
		t.Errorf("east has %s", got)
	}
	if got := west.recordOf("east").Aliases.String(); got != "172.20.0.0/16 is 244.0.0.0/16" {
		t.Errorf("west has %s", got)
	}
	// Pods appear all over a /8.
	for i := 0; len(eks.PodCIDRs) < identity.MaxPodRanges; i++ {
		eks, _ = eks.WithPodAddress(netip.MustParseAddr(fmt.Sprintf("10.%d.0.9", i)))
	}
	must(t, west.Settle(t.Context(), west.recordOf("east"), eks))
	record := west.recordOf("east")
	if !record.Settled(eks, west.Cluster()) || len(record.Aliases) != 1+identity.MaxPodRanges {
		t.Fatalf("west has %d aliases", len(record.Aliases))
	}
	// A restored etcd lacks them for a while.
	eks.PodCIDRs = nil
	must(t, west.Settle(t.Context(), record, eks))
	if !slices.Equal(west.recordOf("east").Aliases, record.Aliases) {
		t.Error("the aliases changed")
	}
}
