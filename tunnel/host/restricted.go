package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// restrictedTable keeps kube-proxy from serving the Service ports that have an
// access control. It exists only while there are any.
const restrictedTable = "causeway-restricted"

// Restrictions lists the addresses of restricted Service ports.
type Restrictions struct {
	// Proxied are those at which the proxy accepts connections. They are exempt
	// from conntrack, without which kube-proxy's rules do not apply.
	Proxied []lb.FrontendKey
	// Translated are the others. The datapath translates every packet for the proxy
	// before netfilter sees it, so those that still have this address are rejected.
	Translated []lb.FrontendKey
	// NodePorts are rejected likewise, at all local addresses. Their Address is unused.
	NodePorts []lb.FrontendKey
}

// setElements maps the names of sets to their keys.
type setElements map[string]map[string]struct{}

// The sets' names. The first two are followed by proxiedSet's.
const setProxied, setTranslated, setNodePorts = "proxied-", "translated-", "node-ports"

func (e setElements) add(set string, key []byte) {
	if e[set] == nil {
		e[set] = map[string]struct{}{}
	}
	e[set][string(key)] = struct{}{}
}

func (r Restrictions) elements() setElements {
	// Each field of a concatenation is padded to 4 bytes.
	port := func(k lb.FrontendKey) []byte {
		protocol := byte(unix.IPPROTO_TCP)
		if k.Protocol == l4.UDP {
			protocol = unix.IPPROTO_UDP
		}
		return []byte{protocol, 0, 0, 0, byte(k.Port >> 8), byte(k.Port), 0, 0}
	}
	all := setElements{}
	for prefix, keys := range map[string][]lb.FrontendKey{setProxied: r.Proxied, setTranslated: r.Translated} {
		for _, k := range keys {
			all.add(prefix+proxiedSet(k.Address.Is4()), append(port(k), k.Address.AsSlice()...))
		}
	}
	for _, k := range r.NodePorts {
		all.add(setNodePorts, port(k))
	}
	return all
}

// RestrictedRules manages the nftables table "inet causeway-restricted". Its
// methods are safe for concurrent use, and act on the network namespace of the
// thread that called NewRestrictedRules.
type RestrictedRules struct {
	*setTable
	// spare has the chains that are not in use: those with nft_fib, or those without.
	spare []chain
}

// NewRestrictedRules returns a RestrictedRules without changing any rules.
func NewRestrictedRules(serviceCIDRs ...netip.Prefix) (*RestrictedRules, error) {
	t, err := newSetTable(restrictedTable, "nft_ct and nft_reject_inet", restrictedChains(localByFIB()...), restrictedSets)
	if err != nil {
		return nil, err
	}
	spare := append(restrictedChains(), nodePortChains(serviceCIDRs)...)
	return &RestrictedRules{setTable: t, spare: spare}, nil
}

// Set replaces the restrictions. Until complete is set, it also keeps the previous
// agent's, and reports whether there are any.
func (r *RestrictedRules) Set(to Restrictions, complete bool) (inherits bool, err error) {
	if inherits, err = r.set(to.elements(), complete); err == nil {
		return inherits, nil
	}
	// Some kernels, such as Container-Optimized OS's, have no nft_fib. The error
	// does not name the expression, so the other rules are tried after any.
	r.switchRules()
	if inherits, err = r.set(to.elements(), complete); err != nil {
		r.switchRules()
	}
	return inherits, err
}

// switchRules changes to the other way of matching local addresses.
func (r *RestrictedRules) switchRules() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.f.chains, r.spare = r.spare, r.f.chains
	r.f.mark = markOf(r.f.chains)
}

func restrictedSets(table *nftables.Table) []*nftables.Set {
	set := func(name string, address ...nftables.SetDatatype) *nftables.Set {
		fields := append([]nftables.SetDatatype{nftables.TypeInetProto, nftables.TypeInetService}, address...)
		return &nftables.Set{Table: table, Name: name, KeyType: nftables.MustConcatSetType(fields...)}
	}
	all := []*nftables.Set{set(setNodePorts)}
	for _, prefix := range []string{setProxied, setTranslated} {
		all = append(all,
			set(prefix+proxiedSet(true), nftables.TypeIPAddr), set(prefix+proxiedSet(false), nftables.TypeIP6Addr))
	}
	return all
}

// restrictedChains covers node ports only if it gets a match for a local destination.
func restrictedChains(local ...expr.Any) []chain {
	// A key is in consecutive 32-bit registers: protocol, port and address.
	const protocol, port, address = unix.NFT_REG32_00, unix.NFT_REG32_01, unix.NFT_REG32_02
	const source, destination = 0, 1
	portAt := func(end uint32) []expr.Any {
		return []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: protocol},
			&expr.Payload{DestRegister: port, Base: expr.PayloadBaseTransportHeader, Offset: 2 * end, Len: 2},
		}
	}
	listed := func(prefix string, is4 bool, end uint32) []expr.Any {
		family, offset, size := addressField(is4)
		return slices.Concat(familyIs(family), portAt(end), []expr.Any{
			&expr.Payload{DestRegister: address, Base: expr.PayloadBaseNetworkHeader, Offset: offset + size*end, Len: size},
			&expr.Lookup{SourceRegister: protocol, SetName: prefix + proxiedSet(is4)},
		})
	}
	matches := [][]expr.Any{listed(setTranslated, true, destination), listed(setTranslated, false, destination)}
	if local != nil {
		matches = append(matches, append(toNodePort(), local...))
	}

	var rejected, requests, both []rule
	for _, match := range matches {
		rejected = append(rejected, rejectClients(match)...)
	}
	for _, is4 := range []bool{true, false} {
		request := append(listed(setProxied, is4, destination), &expr.Notrack{})
		requests = append(requests, request)
		both = append(both, request, append(listed(setProxied, is4, source), &expr.Notrack{}))
	}
	// The mangle priority is after conntrack and before DNAT, so it also ends the
	// connections that kube-proxy has translated before.
	raw := *nftables.ChainPriorityRaw
	mangle := *nftables.ChainPriorityMangle
	filter := nftables.ChainTypeFilter
	return []chain{
		{"untrack-in", filter, nftables.ChainHookPrerouting, raw, requests},
		{"untrack-out", filter, nftables.ChainHookOutput, raw, both},
		{"reject-in", filter, nftables.ChainHookPrerouting, mangle, rejected},
		{"reject-out", filter, nftables.ChainHookOutput, mangle, rejected},
	}
}

// rejectClients rejects the matching packets of clients. The reply to a connection from a
// node port is none, and neither is a reset.
func rejectClients(match []expr.Any) []rule {
	fromClient := []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{0}},
	}
	return []rule{
		slices.Concat(protocolIs(unix.IPPROTO_TCP), match, fromClient,
			[]expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}),
		slices.Concat(protocolIs(unix.IPPROTO_UDP), match, fromClient,
			[]expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}),
	}
}
