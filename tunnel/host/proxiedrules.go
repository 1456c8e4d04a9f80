package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
)

// proxiedTable exempts the cluster IPs of L7 Services from conntrack. kube-proxy, or the
// rules that it has left behind, would otherwise take their connections before the proxy.
// The rules of servedrules.go are not enough, because kube-proxy also rejects new connections
// to a Service that has only remote backends.
const proxiedTable = "causeway-l7"

// proxiedRules manages that table. Its sets have the addresses of the Services'
// local routes.
type proxiedRules struct {
	f     Firewall
	table *nftables.Table
}

// Untrack keeps TCP connections to L7 frontends away from kube-proxy's iptables
// or nftables rules, from now on. It acts on the calling thread's network
// namespace. After an error, Keep tries again.
func (l *LocalAddresses) Untrack() error {
	space, err := namespace.Current()
	if err != nil {
		return err
	}
	var rules []rule
	for _, is4 := range []bool{true, false} {
		family, source, size := addressField(is4)
		for _, offset := range []uint32{source, source + size} {
			rules = append(rules, slices.Concat(protocolIs(unix.IPPROTO_TCP), familyIs(family), []expr.Any{
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
				&expr.Lookup{SourceRegister: 1, SetName: proxiedSet(is4)},
				&expr.Notrack{},
			}))
		}
	}
	chains := []chain{
		{
			"from-pods", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw,
			[]rule{rules[1], rules[3]},
		},
		{"from-node", nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityRaw, rules},
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.untracked = &proxiedRules{
		f:     Firewall{table: proxiedTable, chains: chains, mark: markOf(chains), netns: space},
		table: inetTable(proxiedTable),
	}
	return l.untrackAll()
}

func proxiedSet(is4 bool) string {
	if is4 {
		return "ipv4"
	}
	return "ipv6"
}

// untrackAll rebuilds the table from the routes, which survive agent restarts.
func (l *LocalAddresses) untrackAll() error {
	have, err := l.list()
	if err != nil {
		return err
	}
	return l.untracked.replace(frontendAddresses(have))
}

// frontendAddresses returns the addresses of those local routes that belong to Services.
func frontendAddresses(routes map[routeKey]netlink.Route) (all []netip.Addr) {
	for key := range routes {
		if key.owner != 0 {
			all = append(all, key.prefix.Addr())
		}
	}
	return all
}

func (l *LocalAddresses) untrack(key routeKey) error {
	if l.untracked == nil {
		return nil
	}
	return l.untracked.change(key.prefix.Addr(), (*nftables.Conn).SetAddElements)
}

// track undoes untrack, unless another cluster's Service has the address now.
func (l *LocalAddresses) track(key routeKey) error {
	if l.untracked == nil {
		return nil
	}
	for other := range l.used {
		if other != key && other.prefix == key.prefix {
			return nil
		}
	}
	if err := l.untracked.change(key.prefix.Addr(), (*nftables.Conn).SetDeleteElements); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func (p *proxiedRules) set(is4 bool) *nftables.Set {
	set := &nftables.Set{Table: p.table, Name: proxiedSet(is4), KeyType: nftables.TypeIP6Addr}
	if is4 {
		set.KeyType = nftables.TypeIPAddr
	}
	return set
}

// inSync reports whether the table has its rules, and exactly these addresses.
func (p *proxiedRules) inSync(addresses []netip.Addr) bool {
	conn, err := p.f.open()
	if err != nil {
		return false
	}
	if complete, err := p.f.complete(conn); !complete || err != nil {
		return false
	}

	want := setElements{}
	for _, a := range addresses {
		want.add(proxiedSet(a.Is4()), a.AsSlice())
	}
	return setEquals(conn, p.set(true), want[proxiedSet(true)]) && setEquals(conn, p.set(false), want[proxiedSet(false)])
}

func (p *proxiedRules) change(
	a netip.Addr, how func(*nftables.Conn, *nftables.Set, []nftables.SetElement) error,
) error {
	conn, err := p.f.open()
	if err != nil {
		return err
	}
	if err = how(conn, p.set(a.Is4()), []nftables.SetElement{{Key: a.AsSlice()}}); err == nil {
		err = conn.Flush()
	}
	if err != nil {
		return fmt.Errorf("update %s in nftables table inet %s: %w", a, proxiedTable, err)
	}
	return nil
}

// elementsPerMessage keeps a list of set elements below netlink's 64 KiB.
const elementsPerMessage = 1000

func (p *proxiedRules) replace(addresses []netip.Addr) error {
	conn, err := p.f.open()
	if err != nil {
		return err
	}
	conn.AddTable(p.table) // so that the deletion cannot fail
	conn.DelTable(p.table)
	conn.AddTable(p.table)
	for _, is4 := range []bool{true, false} {
		var elements []nftables.SetElement
		for _, a := range addresses {
			if a.Is4() == is4 {
				elements = append(elements, nftables.SetElement{Key: a.AsSlice()})
			}
		}
		err = errors.Join(err, addSet(conn, p.set(is4), elements))
	}
	p.f.addChains(conn, p.table)
	if err == nil {
		err = conn.Flush()
	}
	if err != nil {
		return fmt.Errorf("write nftables table inet %s: %w", proxiedTable, explainNftables(err))
	}
	return nil
}

// addSet adds a set and its elements to conn's batch.
func addSet(conn *nftables.Conn, set *nftables.Set, elements []nftables.SetElement) error {
	err := conn.AddSet(set, nil)
	for some := range slices.Chunk(elements, elementsPerMessage) {
		err = errors.Join(err, conn.SetAddElements(set, some))
	}
	return err
}

// addChains adds the chains and their rules to conn's batch.
func (f *Firewall) addChains(conn *nftables.Conn, table *nftables.Table) {
	for _, c := range f.chains {
		added := conn.AddChain(&nftables.Chain{
			Name: c.name, Table: table, Type: c.kind, Hooknum: c.hook, Priority: &c.priority,
		})
		for _, r := range c.rules {
			conn.AddRule(&nftables.Rule{Table: table, Chain: added, Exprs: r, UserData: f.mark})
		}
	}
}
