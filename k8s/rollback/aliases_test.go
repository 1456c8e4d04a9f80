package rollback

import (
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/observe/api"
)

func TestAliasesInTheReservedPool(t *testing.T) {
	old := netip.MustParsePrefix("100.104.0.0/16")
	reserved := netip.MustParsePrefix("244.0.0.0/16")
	var lost Losses
	lost.CheckAliasPool([]netip.Prefix{old})
	lost.CheckPeers([]api.Peer{
		{Name: "west", Aliases: identity.Aliases{{Local: old}, {}}},
		{Name: "north", Aliases: identity.Aliases{{Local: old}, {Local: reserved}}},
		{Name: "south", SpareAliases: identity.Aliases{{Local: reserved}}},
	})
	if len(lost) != 1 || lost[0].UsedBy() != "peer north, peer south" || lost.Fatal() {
		t.Errorf("the losses are %+v", lost)
	}

	pool := []netip.Prefix{netip.MustParsePrefix("244.0.0.0/7")}
	if err := identity.CheckAliasPool(pool); err != nil {
		t.Error(err)
	}
	lost.CheckAliasPool(pool)
	if !lost.Fatal() {
		t.Errorf("the pool is no fatal loss: %+v", lost)
	}
}
