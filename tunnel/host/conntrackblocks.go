package host

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/conntrack"
)

const (
	sharesTable, sharesChain = "causeway-shares", "over-share"
	// maxBlocks limits the rules that each packet passes.
	maxBlocks = 32

	ctStatusConfirmed = 1 << 3 // IPS_CONFIRMED
)

// blockList rejects the new connections of some clients. Its table belongs to a
// netlink socket, so the kernel removes it if the agent dies.
type blockList struct {
	firewall *Firewall
	owner    *nftables.Conn
	clients  []conntrack.Client
}

func (b *blockList) close() {
	if b.owner != nil {
		b.owner.CloseLasting()
	}
	b.owner = nil
	b.clients = nil
}

// replace replaces the clients. It adds the rejections since the last call to table
// or ports, depending on the share that was exceeded.
func (b *blockList) replace(clients []conntrack.Client, table, ports *uint64) (err error) {
	b.count(table, ports)
	if len(clients) == 0 {
		b.close()
		return nil
	}

	shares := inetTable(sharesTable)
	shares.Flags = nftables.TableFlagOwner
	if b.owner != nil {
		b.owner.DelTable(shares)
	} else if b.owner, err = openNftables(b.firewall.netns, nftables.AsLasting()); err != nil {
		return err
	}

	b.clients = clients[:min(len(clients), maxBlocks)]
	b.owner.AddTable(shares)
	// After conntrack's lookup, and before DNAT.
	overShare := addChain(b.owner, shares, chain{
		sharesChain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle, nil,
	}, nil)
	for _, c := range b.clients {
		addRules(b.owner, overShare, rejectNew(b.firewall.podLinks, c), shareComment(c.To.Address.IsValid()))
	}

	if err := b.owner.Flush(); err != nil {
		b.close()
		return fmt.Errorf("write nftables table inet %s, which needs the module nft_reject_inet: %w", sharesTable, err)
	}
	return nil
}

func shareComment(ofPorts bool) []byte {
	if ofPorts {
		return userdata.AppendString(nil, userdata.TypeComment, "masquerade ports")
	}
	return userdata.AppendString(nil, userdata.TypeComment, "conntrack entries")
}

func (b *blockList) count(table, ports *uint64) {
	conn, err := b.firewall.open()
	if b.owner == nil || err != nil {
		return
	}
	rules, _ := conn.GetRules(inetTable(sharesTable), &nftables.Chain{Name: sharesChain}) // A failure loses only a count.
	for _, r := range rules {
		sum := table
		if slices.Equal(r.UserData, shareComment(true)) {
			sum = ports
		}
		for _, e := range r.Exprs {
			if counter, ok := e.(*expr.Counter); ok {
				*sum += counter.Packets
			}
		}
	}
}

// rejectNew returns the rules that reject a client's packets if they would add an
// entry. An open TCP connection whose entry has expired may add it again.
func rejectNew(links string, c conntrack.Client) (rules []rule) {
	only := func(ip netip.Addr) netip.Prefix { return netip.PrefixFrom(ip, ip.BitLen()) }
	match := slices.Concat(isFrom(links), sourceIn(only(c.Source)), ctLacks(expr.CtKeySTATUS, ctStatusConfirmed))
	to := c.To.Address
	if to.IsValid() {
		match = slices.Concat(match, isTo(only(to.Addr())), protocolIs(c.To.Protocol), []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(to.Port())},
		})
	}
	if !to.IsValid() || c.To.Protocol == unix.IPPROTO_TCP {
		const flags, syn, ack = 13, 0x02, 0x10
		rules = append(rules, slices.Concat(match, protocolIs(unix.IPPROTO_TCP), []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flags, Len: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn | ack}, Xor: []byte{0}},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{syn}},
			&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST},
		}))
	}
	if c.To.Protocol != unix.IPPROTO_TCP {
		rules = append(rules, slices.Concat(match, []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Register: 1, Op: expr.CmpOpNeq, Data: []byte{unix.IPPROTO_TCP}},
			&expr.Counter{}, &expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH},
		}))
	}
	return rules
}
