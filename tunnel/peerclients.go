package tunnel

import (
	"cmp"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// A peer's pods may have used this node's host ports and Services before the clusters were
// connected. These rules keep that traffic as it was, together with
// datapath/bpf/lib/foreign_nat.h, which defines the same tags.
const (
	senderNodeTag      = 0x0aca
	translatedReplyTag = 0xca000008
)

// priorityAfterSNAT leaves a connection to kube-proxy if that masquerades it.
const priorityAfterSNAT = 101

func (c *ChainedRules) peerClientChains() []chain {
	tunnel := cmp.Or(c.Tunnel, DefaultName) + "\x00"
	zero := make([]byte, 4)
	translated := []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATUS, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(ctStatusDNAT), Xor: zero,
		},
		&expr.Cmp{Register: 1, Op: expr.CmpOpNeq, Data: zero},
	}

	// The tunnel bypasses the masquerading of the client's node, so it is done here. The
	// overlay program has put that node's address into the destination MAC.
	masquerade := slices.Concat(isFrom(tunnel), familyIs(unix.NFPROTO_IPV4), translated, []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: 0, Len: 2},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(senderNodeTag)},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: 2, Len: 4},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
	})

	// The route to a pod leads into the tunnel, even if its request did not come that way.
	const replyDirection = 1
	tagReplies := slices.Concat(linkIs(expr.CmpOpEq, tunnel), translated, []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{replyDirection}},
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(translatedReplyTag)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: 1},
	})

	return []chain{
		{"peer-source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityAfterSNAT, []rule{masquerade}},
		{"peer-replies", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter, []rule{tagReplies}},
	}
}
