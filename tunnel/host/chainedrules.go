package host

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"causeway/tunnel/vxlan"
)

// ChainedRules exempts the mesh's traffic from the SNAT of a primary CNI plugin.
// The AWS VPC CNI and ip-masq-agent apply it to the node's own packets too, with
// random ports, so peers would learn ports that expire with conntrack.
type ChainedRules struct {
	// Node is the underlay address, and Ports are its UDP ports for WireGuard and
	// gossip.
	Node  netip.Addr
	Ports []uint16
	// Numbered also preserves the source IP of packets routed into the tunnel,
	// except after kube-proxy's DNAT. Otherwise the proxies would lose their
	// clients' identities, and a pod that is not attached yet would gain the
	// node's.
	Numbered bool
	// PodSides are the proxies' source IPs, which are preserved in the tunnel without
	// Numbered too.
	PodSides []netip.Addr
	// Shadows are the CIDRs in which the proxy serves L7 Services. They are exempt
	// from DNAT.
	Shadows []netip.Prefix
	// Tunnel is the VXLAN device's name; default DefaultName.
	Tunnel string
	// ENIMark is the result of [PrimaryENIMark].
	ENIMark uint32
}

// ctStatusDNAT is IPS_DST_NAT of linux/netfilter/nf_conntrack_common.h.
const ctStatusDNAT = 1 << 5

// chain maps connections to their own source, because the first SNAT wins.
// Unlike notrack, that keeps stateful host firewalls working.
func (c *ChainedRules) chain() chain {
	var rules []rule
	family, source, size := addressField(c.Node.Is4())
	for _, port := range c.Ports {
		rules = append(rules, slices.Concat(protocolIs(unix.IPPROTO_UDP), familyIs(family), []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 2},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(port)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source, Len: size},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: c.Node.AsSlice()},
			&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1},
		}))
	}
	if c.Numbered {
		zero := make([]byte, 4)
		for _, family := range []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6} {
			isTunnel := linkIs(expr.CmpOpEq, cmp.Or(c.Tunnel, vxlan.DefaultName)+"\x00")
			rules = append(rules, slices.Concat(isTunnel, []expr.Any{
				&expr.Ct{Key: expr.CtKeySTATUS, Register: 1},
				&expr.Bitwise{
					SourceRegister: 1, DestRegister: 1, Len: 4,
					Mask: binaryutil.NativeEndian.PutUint32(ctStatusDNAT), Xor: zero,
				},
				&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: zero},
			}, toOwnSource(family)))
		}
	} else {
		for _, a := range c.PodSides {
			family, source, size := addressField(a.Is4())
			rules = append(rules, slices.Concat(linkIs(expr.CmpOpEq, cmp.Or(c.Tunnel, vxlan.DefaultName)+"\x00"),
				familyIs(family), []expr.Any{
					&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source, Len: size},
					&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: a.AsSlice()},
					&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1},
				}))
		}
	}
	return chain{"keep-source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT, rules}
}

// toOwnSource maps a connection of the given family to its existing source IP.
func toOwnSource(family byte) []expr.Any {
	_, source, size := addressField(family == unix.NFPROTO_IPV4)
	return append(familyIs(family),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source, Len: size},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1})
}
