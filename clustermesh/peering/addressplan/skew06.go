package addressplan

import (
	"net/netip"
	"slices"
)

// defaultAliases06 is the default pool of 0.6.0, which rejects a pool in 240.0.0.0/4.
var defaultAliases06 = []netip.Prefix{
	netip.MustParsePrefix("100.104.0.0/13"), netip.MustParsePrefix("100.112.0.0/12"),
	netip.MustParsePrefix("100.64.0.0/11"), DefaultPool[1],
}

// PoolBeside06 is the default pool while an agent runs 0.6.0. It omits the part that VPCs
// often use, and adds one for nodes that run Tailscale.
var PoolBeside06 = []netip.Prefix{
	defaultAliases06[0], defaultAliases06[1], netip.MustParsePrefix("198.18.0.0/15"), DefaultPool[1],
}

// SentPool returns Description.Aliases. A CA holder of 0.6.0 uses it as it is, whatever
// the other agents run.
func SentPool(pool []netip.Prefix) []netip.Prefix {
	if slices.Equal(pool, DefaultPool) {
		return defaultAliases06
	}
	return pool
}

func ReceivedPool(pool []netip.Prefix) []netip.Prefix {
	if slices.Equal(pool, defaultAliases06) {
		return DefaultPool
	}
	return pool
}
