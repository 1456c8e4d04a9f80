package host

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/upkeep"
)

// firewallTable is Causeway's nftables table in the inet family.
const firewallTable = "causeway"

// Source port range of masqueraded packets. It lies above the node ports, so
// that an external reply is never mistaken for a packet to a node port.
const firstPort, lastPort = 32768, 65535

// firstUnprivilegedPort is the lowest source port that is moved to that range.
// Without a range the kernel keeps lower ports privileged, which NFS requires.
const firstUnprivilegedPort = 1024

// priorityBeforeSNAT is a hook priority just ahead of kube-proxy's and iptables'
// SNAT. The first rule to translate a connection wins.
const priorityBeforeSNAT = 99

// FirewallConfig configures Causeway's netfilter rules on a node.
type FirewallConfig struct {
	// VXLANPort is the tunnel's UDP port. It bypasses conntrack, where every pod
	// connection would otherwise take an entry per direction.
	VXLANPort uint16
	// PodLinks is the name prefix of the pods' host-side interfaces. Their
	// traffic is masqueraded, and accepted in iptables' FORWARD chain. Empty
	// disables both.
	PodLinks string
	// PodCIDRs has the addresses of the pods behind PodLinks.
	PodCIDRs []netip.Prefix
	// NoMasquerade preserves pod addresses, and keeps the FORWARD rules.
	NoMasquerade bool
	// Exclude lists destination CIDRs that can route pod IPs, and need no
	// masquerading.
	Exclude []netip.Prefix
	// Chained protects the mesh's traffic from a primary CNI plugin's NAT.
	Chained *ChainedRules
	// PeerClients is optional.
	PeerClients *PeerClientRules
	// firstPort overrides the lowest masquerade port in tests; default 32768.
	firstPort uint16
}

// Firewall manages the nftables table "inet causeway". It uses kernel NAT
// instead of BPF, because that handles ICMP errors, fragments and per-protocol
// timeouts, and works without the agent. Its methods act on the network
// namespace of the thread that called NewFirewall.
type Firewall struct {
	table     string
	chains    []chain
	mark      []byte // see markOf
	podLinks  string
	openings  []opening
	podCIDRs  []netip.Prefix
	firstPort uint16
	netns     *namespace.Namespace
	legacy    legacyForward
}

// chain is an nftables base chain and its rules. Its name must not be a keyword of nft, which
// lists it without quotes, and would then reject a saved ruleset as a whole.
type chain struct {
	name     string
	kind     nftables.ChainType
	hook     *nftables.ChainHook
	priority nftables.ChainPriority
	rules    []rule
}

type rule []expr.Any

// NewFirewall returns a Firewall without installing any rules.
func NewFirewall(cfg FirewallConfig) (*Firewall, error) {
	space, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	all := chains(cfg)
	return &Firewall{
		table: firewallTable, chains: all, mark: markOf(all), netns: space,
		podLinks: cfg.PodLinks, openings: podOpenings(cfg.PodLinks), podCIDRs: cfg.PodCIDRs, firstPort: cfg.firstPort,
	}, nil
}

// Close releases the namespace handle. The table remains.
func (f *Firewall) Close() error {
	f.netns.Close()
	return nil
}

// Keep restores the table after external changes, such as "nft flush ruleset"
// or a restart of nftables.service.
func (f *Firewall) Keep(r *upkeep.Repairs) error {
	f.raiseConntrackLimits(func(what string, set func() error) { r.Do("sysctl", what, set) })
	conn, err := f.open()
	if err != nil {
		return err
	}
	if right, err := f.installed(conn); right && err == nil {
		return nil
	}
	r.Do("firewall", "nftables table inet "+f.table+", or the pod rules in the iptables FORWARD chain,", f.Ensure)
	return nil
}

// Ensure atomically replaces the table unless it is already correct. Existing
// NAT mappings are preserved.
func (f *Firewall) Ensure() error {
	defer f.raiseConntrackLimits(tryOnly) // The rules load nf_conntrack. Keep reports a failure.
	return f.ensureRules()
}

func (f *Firewall) ensureRules() error {
	conn, err := f.open()
	if err != nil {
		return err
	}
	if right, err := f.installed(conn); right || err != nil {
		return err
	}
	if err := f.write(); err != nil {
		return err
	}
	return f.openChains(conn)
}

// write replaces the table atomically.
func (f *Firewall) write() error {
	conn, err := f.open()
	if err != nil {
		return err
	}

	table := inetTable(f.table)
	conn.AddTable(table) // so that the deletion cannot fail
	conn.DelTable(table)
	conn.AddTable(table)
	for _, c := range f.chains {
		addChain(conn, table, c, f.mark)
	}

	if err := conn.Flush(); err != nil {
		return fmt.Errorf("write nftables table inet %s: %w", f.table, explainNftables(err))
	}
	return nil
}

func (f *Firewall) open() (*nftables.Conn, error) { return openNftables(f.netns) }

// installed reports whether the table and the FORWARD rules are in place.
func (f *Firewall) installed(conn *nftables.Conn) (bool, error) {
	if complete, err := f.complete(conn); !complete || err != nil {
		return false, err
	}
	missing, err := f.missingOpenings(conn)
	return len(missing) == 0, err
}

func explainNftables(err error) error {
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EPROTONOSUPPORT) {
		return fmt.Errorf("%w: load the kernel modules nf_tables, nft_ct, nft_chain_nat, nft_nat and nft_masq", err)
	}
	return err
}

// complete reports whether the table has exactly the expected rules.
func (f *Firewall) complete(conn *nftables.Conn) (bool, error) {
	there, err := conn.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return false, fmt.Errorf("list nftables chains: %w", explainNftables(err))
	}
	there = slices.DeleteFunc(there, func(c *nftables.Chain) bool { return c.Table.Name != f.table })
	if len(there) != len(f.chains) {
		return false, nil
	}
	for _, c := range f.chains {
		i := slices.IndexFunc(there, func(other *nftables.Chain) bool { return other.Name == c.name })
		if i < 0 || there[i].Hooknum == nil {
			return false, nil
		}
		rules, err := conn.GetRules(there[i].Table, there[i])
		if errors.Is(err, unix.ENOENT) {
			return false, nil // removed concurrently
		}
		if err != nil {
			return false, fmt.Errorf("listing the rules of %s: %w", c.name, err)
		}
		if len(rules) != len(c.rules) ||
			slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return string(r.UserData) != string(f.mark) }) {
			return false, nil
		}
	}
	return true, nil
}

// markOf returns the comment to attach to each rule. It is a hash of the
// chains, which reveals rules left by a different configuration.
func markOf(chains []chain) []byte {
	sum := fnv.New32a()
	for _, c := range chains {
		fmt.Fprint(sum, c.name, c.kind, *c.hook, c.priority)
		for _, r := range c.rules {
			for _, e := range r {
				fmt.Fprintf(sum, "%T%+v", e, e)
			}
		}
	}
	return userdata.AppendString(nil, userdata.TypeComment, fmt.Sprintf("causeway %08x", sum.Sum32()))
}

func chains(cfg FirewallConfig) []chain {
	tunnel := slices.Concat(protocolIs(unix.IPPROTO_UDP), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(cfg.VXLANPort)},
		// Match VXLAN's flags too. Other software's masquerading may pick the port as
		// a source port, and only conntrack can deliver the replies.
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 8, Len: 4},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{8, 0, 0, 0}},
		&expr.Notrack{},
	})
	all := []chain{
		{
			"tunnel-in", nftables.ChainTypeFilter, nftables.ChainHookPrerouting,
			*nftables.ChainPriorityRaw, []rule{tunnel},
		},
		{"tunnel-out", nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityRaw, []rule{tunnel}},
	}
	if cfg.Chained != nil {
		all = append(all, cfg.Chained.chain())
		all = append(all, keepDestinationChains(cfg.Chained.servedByProxy())...)
		all = append(all, cfg.Chained.peerRepliesChain())
		if cfg.Chained.ENIMark != 0 {
			all = append(all, cfg.Chained.markChain())
		}
	}
	if cfg.PeerClients != nil {
		all = append(all, cfg.PeerClients.chains(cfg.Chained != nil)...)
	}
	if cfg.PodLinks == "" || cfg.NoMasquerade {
		return all
	}
	var rules []rule
	for _, prefix := range cfg.Exclude {
		rules = append(rules,
			slices.Concat(isFrom(cfg.PodLinks), isTo(prefix), []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}))
	}
	rules = append(rules, masqueradeRules(cfg.PodLinks, cmp.Or(cfg.firstPort, firstPort))...)
	return append(all, chain{
		"pod-sources", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT, rules,
	}, dropInvalid(cfg))
}

// masqueradeRules masquerades what arrives on links, with ports from first on.
func masqueradeRules(links string, first uint16) (rules []rule) {
	for _, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		rules = append(rules, slices.Concat(isFrom(links), protocolIs(protocol), []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 2},
			&expr.Cmp{Register: 1, Op: expr.CmpOpGte, Data: binaryutil.BigEndian.PutUint16(firstUnprivilegedPort)},
			&expr.Immediate{Register: 1, Data: binaryutil.BigEndian.PutUint16(first)},
			&expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(lastPort)},
			&expr.Masq{ToPorts: true, RegProtoMin: 1, RegProtoMax: 2},
		}))
	}
	return append(rules, append(isFrom(links), &expr.Masq{}))
}

// dropInvalid drops the packets that should be masqueraded, but skip NAT because
// conntrack finds them invalid, such as a FIN after the entry has expired. Other
// invalid packets pass: conntrack sees only one direction of a connection that
// BPF translates, or that is routed asymmetrically to an excluded CIDR.
func dropInvalid(cfg FirewallConfig) chain {
	pass := &expr.Verdict{Kind: expr.VerdictReturn}
	rules := []rule{append(ctLacks(expr.CtKeySTATE, expr.CtStateBitINVALID), pass)}
	for _, prefix := range cfg.Exclude {
		rules = append(rules, append(isTo(prefix), pass))
	}
	for _, prefix := range cfg.PodCIDRs {
		rules = append(rules, slices.Concat(isFrom(cfg.PodLinks), sourceIn(prefix),
			[]expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}))
	}
	return chain{"drop-invalid", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter, rules}
}

// ctLacks matches packets whose conntrack state or status lacks a bit.
func ctLacks(key expr.CtKey, bit uint32) []expr.Any {
	zero := make([]byte, 4)
	return []expr.Any{
		&expr.Ct{Key: key, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(bit), Xor: zero},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: zero},
	}
}

// isFrom matches packets whose input interface name starts with links.
func isFrom(links string) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte(links)},
	}
}

func protocolIs(protocol byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{protocol}},
	}
}

// isTo matches packets whose destination is in prefix.
func isTo(prefix netip.Prefix) []expr.Any { return addressIn(prefix, 16, 24) }

// sourceIn matches packets whose source is in prefix.
func sourceIn(prefix netip.Prefix) []expr.Any { return addressIn(prefix, 12, 8) }

func addressIn(prefix netip.Prefix, offset4, offset6 uint32) []expr.Any {
	prefix = prefix.Masked()
	family := byte(unix.NFPROTO_IPV4)
	offset := offset4
	size := uint32(4)
	if prefix.Addr().Is6() {
		family = unix.NFPROTO_IPV6
		offset = offset6
		size = 16
	}
	mask := make([]byte, size)
	for i := range prefix.Bits() {
		mask[i/8] |= 0x80 >> (i % 8)
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{family}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size)},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: prefix.Addr().AsSlice()},
	}
}

// removeFirewall deletes Causeway's tables and its rules in iptables' chains.
func removeFirewall() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("opening nftables: %w", err)
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil // The kernel has no nftables, so there is no table.
	}
	if err := removeOpenings(conn, []opening{{chain: iptablesForward, comment: podComment}}); err != nil {
		return err
	}
	return errors.Join(removeTable(conn, tables, firewallTable), removeTable(conn, tables, gatewayTable),
		removeTable(conn, tables, proxiedTable), removeTable(conn, tables, restrictedTable),
		removeTable(conn, tables, peerNodesTable), removeTable(conn, tables, hostGuardTable))
}

// keepAbsent removes the table if another program has loaded a saved copy of it.
func (f *Firewall) keepAbsent(r *upkeep.Repairs) error {
	conn, err := f.open()
	if err != nil {
		return err
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return fmt.Errorf("list nftables tables: %w", explainNftables(err))
	}

	if slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == f.table }) {
		r.Do("firewall", "the removal of nftables table inet "+f.table, func() error {
			return removeTable(conn, tables, f.table)
		})
	}
	return nil
}

// removeTable removes one of our tables if it is among those listed.
func removeTable(conn *nftables.Conn, listed []*nftables.Table, name string) error {
	if !slices.ContainsFunc(listed, func(t *nftables.Table) bool { return t.Name == name }) {
		return nil
	}
	conn.DelTable(inetTable(name))
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove nftables table inet %s: %w", name, err)
	}
	return nil
}
