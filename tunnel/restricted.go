package tunnel

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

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
		if k.Protocol == lb.UDP {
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
type RestrictedRules struct{ *setTable }

// NewRestrictedRules returns a RestrictedRules without changing any rules.
func NewRestrictedRules() (*RestrictedRules, error) {
	t, err := newSetTable(restrictedTable, "nft_ct, nft_fib_inet and nft_reject_inet", restrictedChains(), restrictedSets)
	if err != nil {
		return nil, err
	}
	return &RestrictedRules{t}, nil
}

// Set replaces the restrictions. Until complete is set, it also keeps the previous
// agent's, and reports whether there are any.
func (r *RestrictedRules) Set(to Restrictions, complete bool) (inherits bool, err error) {
	return r.set(to.elements(), complete)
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

func restrictedChains() []chain {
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
	nodePort := append(portAt(destination),
		&expr.Lookup{SourceRegister: protocol, SetName: setNodePorts},
		&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)})
	// The reply to a connection from a node port is not a client's packet.
	fromClient := []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{0}},
	}
	var rejected, requests, both []rule
	for _, match := range [][]expr.Any{
		listed(setTranslated, true, destination), listed(setTranslated, false, destination), nodePort,
	} {
		rejected = append(rejected,
			slices.Concat(protocolIs(unix.IPPROTO_TCP), match, fromClient,
				[]expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}),
			slices.Concat(protocolIs(unix.IPPROTO_UDP), match, fromClient,
				[]expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}))
	}
	for _, is4 := range []bool{true, false} {
		request := append(listed(setProxied, is4, destination), &expr.Notrack{})
		requests = append(requests, request)
		both = append(both, request, append(listed(setProxied, is4, source), &expr.Notrack{}))
	}
	// The mangle priority is after conntrack and before DNAT, so it also ends the
	// connections that kube-proxy has translated before.
	raw, mangle, filter := *nftables.ChainPriorityRaw, *nftables.ChainPriorityMangle, nftables.ChainTypeFilter
	return []chain{
		{"untrack-in", filter, nftables.ChainHookPrerouting, raw, requests},
		{"untrack-out", filter, nftables.ChainHookOutput, raw, both},
		{"reject-in", filter, nftables.ChainHookPrerouting, mangle, rejected},
		{"reject-out", filter, nftables.ChainHookOutput, mangle, rejected},
	}
}
