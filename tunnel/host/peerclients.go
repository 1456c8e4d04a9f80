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

// A peer's pods may have used this node's ports before the clusters were connected. These
// rules keep that traffic as it was, together with peer_clients.h and foreign_nat.h in
// datapath/bpf/lib, which define the same tags.
const (
	senderNodeTag      = 0x0aca
	translatedReplyTag = 0xca000008
)

// priorityAfterSNAT leaves a connection to kube-proxy if that masquerades it.
const priorityAfterSNAT = 101

// PeerClientRules masquerades other clusters' pods when they connect to this node's IP.
// The tunnel bypasses their own node's masquerading, so it is done here.
type PeerClientRules struct {
	// Node is the underlay address. The rules apply only if it is IPv4.
	Node netip.Addr
	// Tunnel is the VXLAN device's name; default DefaultName.
	Tunnel string
}

// chains returns the rules for the host's servers and, in chained mode, for the pods
// behind host ports and kube-proxy's node ports.
func (p *PeerClientRules) chains(chained bool) []chain {
	if !p.Node.Is4() {
		return nil
	}
	fromTunnel := slices.Concat(isFrom(cmp.Or(p.Tunnel, vxlan.DefaultName)+"\x00"), familyIs(unix.NFPROTO_IPV4))

	// The overlay program has put the address of the client's node into the destination MAC.
	toSenderNode := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: 0, Len: 2},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(senderNodeTag)},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: 2, Len: 4},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
	}

	// The L7 proxy's addresses are local too, but it identifies a pod by its IP.
	toHost := slices.Concat(fromTunnel, isTo(netip.PrefixFrom(p.Node, p.Node.BitLen())), toSenderNode)
	all := []chain{{"peer-input", nftables.ChainTypeNAT, nftables.ChainHookInput, priorityAfterSNAT, []rule{toHost}}}
	if !chained {
		return all
	}

	toPod := slices.Concat(fromTunnel, isDNATed(), toSenderNode)
	return append(all,
		chain{"peer-source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityAfterSNAT, []rule{toPod}})
}

// peerRepliesChain tags translated replies. The route to a peer's pod leads into the
// tunnel, even if its request did not come that way.
func (c *ChainedRules) peerRepliesChain() chain {
	const replyDirection = 1
	tag := slices.Concat(linkIs(expr.CmpOpEq, cmp.Or(c.Tunnel, vxlan.DefaultName)+"\x00"), isDNATed(), []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{replyDirection}},
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(translatedReplyTag)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: 1},
	})
	return chain{"peer-replies", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter, []rule{tag}}
}

// isDNATed matches both directions of a connection whose destination netfilter has changed.
func isDNATed() []expr.Any {
	zero := make([]byte, 4)
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATUS, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(ctStatusDNAT), Xor: zero,
		},
		&expr.Cmp{Register: 1, Op: expr.CmpOpNeq, Data: zero},
	}
}
