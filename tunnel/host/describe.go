package host

import (
	"bytes"
	"fmt"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"causeway/tunnel/internal/rtnl"
)

// These functions describe the calling thread's network namespace for a support bundle.
// Their text has no stable format.

// maxDescription is the size in bytes after which a long list ends.
const maxDescription = 8 << 20

// DescribeInterfaces lists the interfaces, their addresses and their qdiscs.
func DescribeInterfaces() ([]byte, error) {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("listing interfaces: %w", err)
	}
	addresses, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("listing addresses: %w", err)
	}
	qdiscs, err := rtnl.Dump(func() ([]netlink.Qdisc, error) { return netlink.QdiscList(nil) })
	if err != nil {
		return nil, fmt.Errorf("listing qdiscs: %w", err)
	}

	details := map[int][]byte{}
	for _, a := range addresses {
		details[a.LinkIndex] = fmt.Appendf(details[a.LinkIndex], "    address %s\n", a.IPNet)
	}
	for _, q := range qdiscs {
		index := q.Attrs().LinkIndex
		details[index] = fmt.Appendf(details[index], "    qdisc %s\n", q.Type())
	}

	var text bytes.Buffer
	for _, l := range links {
		a := l.Attrs()
		fmt.Fprintf(&text, "%d: %s type %s mtu %d master %d <%s>\n%s",
			a.Index, a.Name, l.Type(), a.MTU, a.MasterIndex, a.Flags, details[a.Index])
	}
	return text.Bytes(), nil
}

// DescribeRoutes lists the routing rules, and the routes of all tables.
func DescribeRoutes() ([]byte, error) {
	var text bytes.Buffer

	rules, err := rtnl.Dump(func() ([]netlink.Rule, error) { return netlink.RuleList(netlink.FAMILY_ALL) })
	if err != nil {
		fmt.Fprintf(&text, "cannot list the routing rules: %v\n", err)
	}
	for _, r := range rules {
		fmt.Fprintf(&text, "%s family %d fwmark %#x iif %q invert %t\n", r, r.Family, r.Mark, r.IifName, r.Invert)
	}

	allTables := &netlink.Route{}
	err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, allTables, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		fmt.Fprintf(&text, "%s type %d proto %s metric %d mtu %d\n", r, r.Type, r.Protocol, r.Priority, r.MTU)
		return text.Len() < maxDescription
	})
	if err != nil {
		fmt.Fprintf(&text, "the routes may be incomplete: %v\n", err)
	}
	return markTruncated(&text), nil
}

// DescribeNftables lists all chains and their rules' raw expressions, for a node without nft.
func DescribeNftables() ([]byte, error) {
	conn, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return nil, fmt.Errorf("opening nftables: %w", err)
	}
	defer conn.CloseLasting()
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list nftables chains: %w", explainNftables(err))
	}

	var text bytes.Buffer
	for _, c := range chains {
		if text.Len() >= maxDescription {
			break
		}
		fmt.Fprintf(&text, "family %d table %s chain %s", c.Table.Family, c.Table.Name, c.Name)
		if c.Hooknum != nil && c.Priority != nil && c.Policy != nil {
			fmt.Fprintf(&text, " type %s hook %d priority %d policy %d", c.Type, *c.Hooknum, *c.Priority, *c.Policy)
		}

		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			fmt.Fprintf(&text, "\n    cannot list its rules: %v", err)
		}
		for _, r := range rules {
			text.WriteString("\n   ")
			for _, e := range r.Exprs {
				fmt.Fprintf(&text, " %T%+v", e, e)
			}
		}
		text.WriteString("\n")
	}
	return markTruncated(&text), nil
}

func markTruncated(text *bytes.Buffer) []byte {
	if text.Len() >= maxDescription {
		text.WriteString("[truncated]\n")
	}
	return text.Bytes()
}
