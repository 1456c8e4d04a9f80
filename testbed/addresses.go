package testbed

import (
	"fmt"
	"net/netip"

	"causeway/identity"
	"causeway/testbed/internal/plan"
)

// Underlay is the address family of the network between the nodes; empty is [UnderlayIPv4].
type Underlay string

const (
	UnderlayIPv4 Underlay = "ipv4"
	UnderlayIPv6 Underlay = "ipv6"
)

func (u Underlay) validate() error {
	switch u {
	case "", UnderlayIPv4, UnderlayIPv6:
		return nil
	}
	return fmt.Errorf("invalid underlay %q: must be ipv4 or ipv6", string(u))
}

// other returns the opposite address family.
func (u Underlay) other() Underlay {
	if u == UnderlayIPv6 {
		return UnderlayIPv4
	}
	return UnderlayIPv6
}

// kvstoreAddress and nodeAddress are 172.29.C.2 and 172.29.C.(10+N), or fd00:172:29:C::2 and fd00:172:29:C::(10+N).
func (u Underlay) kvstoreAddress(c identity.ClusterID) netip.Addr {
	return u.address(c, plan.HostKVStore)
}

func (u Underlay) nodeAddress(c identity.ClusterID, n int) netip.Addr {
	return u.address(c, plan.HostNodes+n)
}

func (u Underlay) address(c identity.ClusterID, host int) netip.Addr {
	if u == UnderlayIPv6 {
		return plan.IPv6(172, 29, int(c), host)
	}
	return netip.AddrFrom4([4]byte{172, 29, byte(c), byte(host)})
}
