// Package iprange compares CIDRs in the ways that net/netip does not.
package iprange

import (
	"net/netip"
	"slices"
)

// Contains reports whether every address of inner is in outer.
func Contains(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// AnyContains reports whether a single one of outers contains all of inner.
func AnyContains(outers []netip.Prefix, inner netip.Prefix) bool {
	return slices.ContainsFunc(outers, func(outer netip.Prefix) bool { return Contains(outer, inner) })
}
