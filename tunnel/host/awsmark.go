package host

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/vxlan"
)

// The AWS VPC CNI marks the connections that reach the node's IP on its primary
// ENI, so that a pod's replies leave there too. Encrypted ones arrive on the tunnel
// device. Without the mark, the VPC would drop their replies once encryption is off.

// awsMarkPriority is that of the plugin's routing rule for the mark.
const awsMarkPriority = 1024

// PrimaryENIMark returns that mark, or 0 on a node without the AWS VPC CNI.
func PrimaryENIMark(node netip.Addr) (uint32, error) {
	rules, err := rtnl.Dump(func() ([]netlink.Rule, error) { return netlink.RuleList(rtnl.FamilyOf(node)) })
	if err != nil {
		return 0, fmt.Errorf("listing routing rules: %w", err)
	}
	for _, r := range rules {
		if r.Priority == awsMarkPriority && r.Table == unix.RT_TABLE_MAIN && r.Mask != nil && *r.Mask == r.Mark {
			return r.Mark, nil
		}
	}
	return 0, nil
}

func (c *ChainedRules) markChain() chain {
	word := binaryutil.NativeEndian.PutUint32
	mark := slices.Concat(
		isFrom(cmp.Or(c.Tunnel, vxlan.DefaultName)+"\x00"), isTo(netip.PrefixFrom(c.Node, c.Node.BitLen())), []expr.Any{
			&expr.Ct{Key: expr.CtKeyMARK, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: word(^c.ENIMark), Xor: word(c.ENIMark)},
			&expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true},
		})
	return chain{
		"primary-eni", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle, []rule{mark},
	}
}
