package datapath

import (
	"fmt"
	"net"

	"causeway/identity"
)

// aliasesOf returns a node's aliased pod CIDRs in the format of
// bpf/lib/aliases.h, or the zero value if it has none.
func aliasesOf(t identity.Tunnel) (all bpfNodeAliases, err error) {
	for i, real := range t.RealPodCIDRs {
		local := t.PodCIDRs[i]
		if local == real {
			continue
		}
		alias := &all.V6
		if real.Addr().Is4() {
			alias = &all.V4
		}
		if alias.Mask != (bpfIpAddr{}) {
			return all, fmt.Errorf(
				"it has several aliased pod CIDRs of one family, %v: at most one per family is supported",
				t.RealPodCIDRs)
		}
		alias.Local, alias.Real = toIP(local.Addr()), toIP(real.Addr())
		copy(alias.Mask.Bytes[:], net.CIDRMask(128-real.Addr().BitLen()+real.Bits(), 128))
	}
	return all, nil
}
