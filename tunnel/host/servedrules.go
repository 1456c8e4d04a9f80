package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"causeway/internal/ports"
)

// The proxies' addresses have local routes, so portmap and kube-proxy take them for the
// node's own, and would send their connections to whichever pod has that host port or node
// port. The rules here map each connection to its own destination, because the first DNAT
// wins. Unlike notrack, that keeps stateful firewalls and other plugins' policies working.

// priorityBeforeDNAT is a hook priority just ahead of kube-proxy's and iptables' DNAT.
const priorityBeforeDNAT = -101

// keepDestinationChains applies the rules to arriving packets and to the node's own.
func keepDestinationChains(rules []rule) []chain {
	if len(rules) == 0 {
		return nil
	}
	return []chain{
		{"keep-destination-in", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priorityBeforeDNAT, rules},
		{"keep-destination-out", nftables.ChainTypeNAT, nftables.ChainHookOutput, priorityBeforeDNAT, rules},
	}
}

// keepDestination exempts the connections to a CIDR from other software's DNAT.
func keepDestination(to netip.Prefix) rule {
	family, source, size := addressField(to.Addr().Is4())
	return append(isTo(to),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source + size, Len: size},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1})
}

// keepDestinationPort does the same for one port of an address.
func keepDestinationPort(protocol byte, to netip.AddrPort) rule {
	return slices.Concat(protocolIs(protocol), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(to.Port())},
	}, keepDestination(netip.PrefixFrom(to.Addr(), to.Addr().BitLen())))
}

// servedByProxy returns the rules for the pods' proxy.
func (c *ChainedRules) servedByProxy() (rules []rule) {
	for _, cidr := range c.Shadows {
		rules = append(rules, keepDestination(cidr))
	}

	// A pod-side address may be a bridge's too, so its other ports stay the node's.
	for _, a := range c.PodSides {
		redirects := netip.AddrPortFrom(a, ports.PolicyProxy)
		rules = append(rules,
			keepDestinationPort(unix.IPPROTO_TCP, redirects), keepDestinationPort(unix.IPPROTO_UDP, redirects))
	}
	return rules
}

// servedByGateway returns the rules for the argument of [GatewayRules.Serve].
func servedByGateway(served []netip.AddrPort) (rules []rule) {
	for _, at := range served {
		if at.Port() == 0 {
			rules = append(rules, keepDestination(netip.PrefixFrom(at.Addr(), at.Addr().BitLen())))
		} else {
			rules = append(rules, keepDestinationPort(unix.IPPROTO_TCP, at))
		}
	}
	return rules
}
