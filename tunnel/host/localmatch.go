package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
)

// localByFIB matches a local destination, also one that is added while no agent runs.
func localByFIB() [][]expr.Any {
	return [][]expr.Any{{
		&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}}
}

// localBySets matches a destination in the [localSets], for each IP family.
func localBySets() (matches [][]expr.Any) {
	for _, is4 := range []bool{true, false} {
		family, source, size := addressField(is4)
		matches = append(matches, append(familyIs(family),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source + size, Len: size},
			&expr.Lookup{SourceRegister: 1, SetName: localSet(is4)}))
	}
	return matches
}

func localSet(is4 bool) string { return "local-" + proxiedSet(is4) }

// localSets copies the local routes into nftables sets. The interfaces' addresses
// would lack 127.0.0.0/8, and the load balancer IPs that clouds add as routes.
type localSets struct {
	netns *namespace.Namespace
	added []netip.Prefix
}

// current reports whether the routes are those that were last added.
func (l *localSets) current() bool {
	now, err := l.list()
	return err == nil && slices.Equal(now, l.added)
}

// add adds the sets to conn's batch.
func (l *localSets) add(conn *nftables.Conn, table *nftables.Table) (err error) {
	if l.added, err = l.list(); err != nil {
		return err
	}
	for is4, keyType := range map[bool]nftables.SetDatatype{true: nftables.TypeIPAddr, false: nftables.TypeIP6Addr} {
		var elements []nftables.SetElement
		for _, p := range l.added {
			if p.Addr().Is4() == is4 {
				elements = append(elements, intervalOf(p)...)
			}
		}
		set := &nftables.Set{Table: table, Name: localSet(is4), KeyType: keyType, Interval: true}
		err = errors.Join(err, addSet(conn, set, elements))
	}
	return err
}

// list returns sorted CIDRs that do not overlap, as an interval set requires.
func (l *localSets) list() (disjoint []netip.Prefix, err error) {
	var routes []netlink.Route
	if err := l.netns.Run(func() (err error) {
		routes, err = netlink.RouteListFiltered(netlink.FAMILY_ALL,
			&netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL}, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		return err
	}); err != nil {
		return nil, fmt.Errorf("list the local routes: %w", err)
	}
	var all []netip.Prefix
	for _, r := range routes {
		if p, err := netip.ParsePrefix(r.Dst.String()); err == nil {
			all = append(all, p)
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	for _, p := range all {
		if len(disjoint) == 0 || !disjoint[len(disjoint)-1].Overlaps(p) {
			disjoint = append(disjoint, p)
		}
	}
	return disjoint, nil
}

// intervalOf returns a CIDR's first address, and the one after its last, if any.
func intervalOf(p netip.Prefix) []nftables.SetElement {
	bytes := p.Addr().AsSlice()
	for bit := p.Bits(); bit < p.Addr().BitLen(); bit++ {
		bytes[bit/8] |= 0x80 >> (bit % 8)
	}
	elements := []nftables.SetElement{{Key: p.Addr().AsSlice()}}
	if last, _ := netip.AddrFromSlice(bytes); last.Next().IsValid() {
		elements = append(elements, nftables.SetElement{Key: last.Next().AsSlice(), IntervalEnd: true})
	}
	return elements
}
