package host

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// A restricted node port is closed at every local address, also at one that is added while no
// agent runs.

// localByFIB matches a local destination.
func localByFIB() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}
}

// toNodePort matches a packet whose destination port is a restricted node port.
func toNodePort() []expr.Any {
	return isNodePort(&expr.Payload{DestRegister: unix.NFT_REG32_01, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2})
}

// wasToNodePort is toNodePort for a connection's port before NAT.
func wasToNodePort() []expr.Any {
	return isNodePort(&expr.Ct{Key: expr.CtKeyPROTODST, Register: unix.NFT_REG32_01})
}

func isNodePort(loadPort expr.Any) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: unix.NFT_REG32_00},
		loadPort,
		&expr.Lookup{SourceRegister: unix.NFT_REG32_00, SetName: setNodePorts},
	}
}

// nodePortChains close the node ports without nft_fib. They reject what kube-proxy has translated,
// and what routing delivers to this node, before IPVS takes it.
func nodePortChains(serviceCIDRs []netip.Prefix) []chain {
	// A cluster IP may have a port with the same number.
	unlessClusterIP := func(match ...expr.Any) (rules []rule) {
		for _, cidr := range serviceCIDRs {
			rules = append(rules, append(wasTo(cidr), &expr.Verdict{Kind: expr.VerdictAccept}))
		}
		return append(rules, rejectClients(match)...)
	}
	translated := unlessClusterIP(append(isDNATed(), wasToNodePort()...)...)

	toSelf := append(toNodePort(),
		&expr.Meta{Key: expr.MetaKeyOIFTYPE, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint16(unix.ARPHRD_LOOPBACK)})

	return []chain{
		filterChain("translated-forward", nftables.ChainHookForward, translated...),
		filterChain("translated-out", nftables.ChainHookOutput, translated...),
		filterChain("local-in", nftables.ChainHookInput, unlessClusterIP(wasToNodePort()...)...),
		{
			"local-out", nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityMangle,
			unlessClusterIP(toSelf...),
		},
	}
}

// wasTo is isTo for a connection's destination before NAT.
func wasTo(cidr netip.Prefix) []expr.Any {
	match := isTo(cidr)
	for i, e := range match {
		if _, loads := e.(*expr.Payload); loads {
			match[i] = &expr.Ct{Key: expr.CtKeyDST, Register: 1}
		}
	}
	return match
}
