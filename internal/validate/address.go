package validate

import (
	"errors"
	"fmt"
	"net/netip"
)

// Address rejects addresses that are not valid node or pod IPs.
func Address(a netip.Addr) error {
	reason := ""
	switch {
	case !a.IsValid():
		return errors.New("address is missing")
	case a.Zone() != "":
		reason = "has a zone"
	case a.Is4In6():
		reason = "is IPv4 written as IPv6, write " + a.Unmap().String()
	case a.IsUnspecified(), a.Is4() && a.As4()[0] == 0:
		reason = "is unspecified"
	case a.IsLoopback():
		reason = "is a loopback address"
	case a.IsMulticast():
		reason = "is a multicast address"
	case a.IsLinkLocalUnicast():
		reason = "is link-local"
	case a.Is4() && a.As4()[0] >= 240:
		reason = "is reserved (240.0.0.0/4)"
	default:
		return nil
	}
	return fmt.Errorf("address %s %s", a, reason)
}
