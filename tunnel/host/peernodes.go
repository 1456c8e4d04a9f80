package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

const peerNodesTable = "causeway-peer-nodes"

// PeerNodeRules masquerades pods' connections to the real IPs of peers' nodes. In a
// VPC those bypass the tunnel, and a node that routes the pod's real IP would reply
// through it. The methods are as in [RestrictedRules].
type PeerNodeRules struct{ *setTable }

// NewPeerNodeRules returns the rules for the pods in some CIDRs, without installing any.
func NewPeerNodeRules(pods []netip.Prefix) (*PeerNodeRules, error) {
	var rules []rule
	for _, cidr := range pods {
		_, source, size := addressField(cidr.Addr().Is4())
		rules = append(rules, slices.Concat(sourceIn(cidr), []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIF, Register: 1}, // 0 for the node's own packets
			&expr.Cmp{Register: 1, Op: expr.CmpOpNeq, Data: make([]byte, 4)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source + size, Len: size},
			&expr.Lookup{SourceRegister: 1, SetName: proxiedSet(cidr.Addr().Is4())},
			&expr.Masq{},
		}))
	}
	t, err := newSetTable(peerNodesTable, "nft_chain_nat and nft_masq", []chain{
		{"to-peer-nodes", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT, rules},
	}, func(table *nftables.Table) []*nftables.Set {
		return []*nftables.Set{
			{Table: table, Name: proxiedSet(true), KeyType: nftables.TypeIPAddr},
			{Table: table, Name: proxiedSet(false), KeyType: nftables.TypeIP6Addr},
		}
	})
	if err != nil {
		return nil, err
	}
	return &PeerNodeRules{t}, nil
}

// Set replaces the nodes' IPs.
func (r *PeerNodeRules) Set(nodes []netip.Addr, complete bool) (inherits bool, err error) {
	want := setElements{}
	for _, ip := range nodes {
		want.add(proxiedSet(ip.Is4()), ip.AsSlice())
	}
	return r.set(want, complete)
}
