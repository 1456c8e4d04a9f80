package globaldns

import (
	"fmt"
	"net/netip"
)

// ParseResolvers parses the addresses of recursive resolvers, each IP or IP:PORT.
func ParseResolvers(texts []string) (all []netip.AddrPort, err error) {
	for _, text := range texts {
		at, err := netip.ParseAddrPort(text)
		if ip, notIP := netip.ParseAddr(text); notIP == nil {
			at = netip.AddrPortFrom(ip, 53)
			err = nil
		}
		if err != nil || at.Port() == 0 {
			return nil, fmt.Errorf("%.80q is not a resolver's address: want IP or IP:PORT", text)
		}
		all = append(all, at)
	}
	return all, nil
}
