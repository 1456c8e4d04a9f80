package host

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"causeway/lb/routing"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// gatewayTable exists only while there are Gateways. It is separate from
// firewallTable, which an agent rewrites before it knows of them.
const gatewayTable = "causeway-gateway"

// GatewayRulesConfig configures the netfilter rules for Gateways.
type GatewayRulesConfig struct {
	// Chained means that another CNI plugin masquerades.
	Chained bool
	// Tunnel is as in ChainedRules.
	Tunnel string
	// PodLinks and NoMasquerade are as in FirewallConfig.
	PodLinks     string
	NoMasquerade bool
}

// GatewayRules manages the nftables table "inet causeway-gateway". Its methods
// are safe for concurrent use, and act on the network namespace of the thread
// that called NewGatewayRules.
type GatewayRules struct {
	cfg GatewayRulesConfig
	mu  sync.Mutex
	f   Firewall
	// known is false until the caller has said which rules it wants.
	known bool
}

// NewGatewayRules returns a GatewayRules without changing any rules.
func NewGatewayRules(cfg GatewayRulesConfig) (*GatewayRules, error) {
	space, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	return &GatewayRules{cfg: cfg, f: Firewall{table: gatewayTable, netns: space}}, nil
}

// Close releases the namespace handle. The table remains.
func (g *GatewayRules) Close() error { return g.f.Close() }

// Set is [GatewayRules.Serve] without destinations to keep from DNAT.
func (g *GatewayRules) Set(clusterIPs []netip.Addr) error { return g.Serve(clusterIPs, nil) }

// Serve installs the rules for Gateways with these cluster IPs. No other software may
// translate the TCP ports in served, where port 0 stands for a whole address. Both lists
// must be sorted.
func (g *GatewayRules) Serve(clusterIPs []netip.Addr, served []netip.AddrPort) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.known = true
	g.f.chains = slices.Concat(
		clusterIPChains(clusterIPs), keepDestinationChains(servedByGateway(served)), g.cfg.sourceChains())
	if len(g.f.chains) == 0 {
		return g.remove()
	}
	g.f.mark = markOf(g.f.chains)
	return g.f.Ensure()
}

// Clear removes the table.
func (g *GatewayRules) Clear() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.known = true
	g.f.chains = nil
	return g.remove()
}

func (g *GatewayRules) remove() error {
	conn, err := g.f.open()
	if err != nil {
		return err
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return fmt.Errorf("listing nftables' tables: %w", explainNftables(err))
	}
	return removeTable(conn, tables, gatewayTable)
}

// Keep restores the table after external changes. Pass it to [upkeep.Upkeep.Add].
func (g *GatewayRules) Keep(r *upkeep.Repairs) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.known {
		return nil
	}
	if len(g.f.chains) == 0 {
		return g.f.keepAbsent(r)
	}
	return g.f.Keep(r)
}

// sourceChains returns the SNAT rules for the proxy's connections to backends.
func (cfg GatewayRulesConfig) sourceChains() []chain {
	switch {
	case cfg.Chained:
		return []chain{
			{
				"keep-source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT,
				[]rule{cfg.keepSource(unix.NFPROTO_IPV4), cfg.keepSource(unix.NFPROTO_IPV6)},
			},
		}
	case cfg.NoMasquerade:
		return nil
	}
	// The proxy connects from the pod network, which external backends cannot route to.
	external := slices.Concat(isGateway(), linkIs(expr.CmpOpNeq, "lo\x00"), linkIs(expr.CmpOpNeq, vxlan.DefaultName+"\x00"),
		linkIs(expr.CmpOpNeq, cfg.PodLinks))
	return []chain{
		{
			"proxy-sources", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT,
			[]rule{append(external, &expr.Masq{})},
		},
	}
}

// clusterIPChains exempts host processes' connections to cluster IPs from conntrack.
// kube-proxy ignores a Gateway's Service, and in nftables mode it drops new
// connections to cluster IPs that it does not know. Pods' connections are
// delivered locally, where it has no such rule.
func clusterIPChains(clusterIPs []netip.Addr) []chain {
	if len(clusterIPs) == 0 {
		return nil
	}

	var rules []rule
	for _, a := range clusterIPs {
		family, source, size := addressField(a.Is4())
		for _, offset := range []uint32{source, source + size} {
			rules = append(rules, slices.Concat(linkIs(expr.CmpOpEq, "lo\x00"), familyIs(family), []expr.Any{
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
				&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: a.AsSlice()},
				&expr.Notrack{},
			}))
		}
	}
	return []chain{{"cluster-ips", nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityRaw, rules}}
}

// keepSource maps the proxy's connections to other clusters to their own source
// IP. The primary plugin would otherwise masquerade them, with an address that
// the peer does not accept from this node.
func (cfg GatewayRulesConfig) keepSource(family byte) rule {
	return slices.Concat(isGateway(), linkIs(expr.CmpOpEq, cmp.Or(cfg.Tunnel, vxlan.DefaultName)+"\x00"),
		toOwnSource(family))
}

// addressField locates the source IP in a header. The destination follows it.
func addressField(is4 bool) (family byte, offset, size uint32) {
	if is4 {
		return unix.NFPROTO_IPV4, 12, 4
	}
	return unix.NFPROTO_IPV6, 8, 16
}

// isGateway matches TCP only: a tunnel's outer packets keep the inner one's socket.
func isGateway() []expr.Any {
	return append(protocolIs(unix.IPPROTO_TCP),
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1}, &expr.Cmp{
			Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint32(routing.ProxyUID),
		})
}

// linkIs compares the start of the output interface's name.
func linkIs(op expr.CmpOp, prefix string) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, &expr.Cmp{Register: 1, Op: op, Data: []byte(prefix)},
	}
}

func familyIs(family byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte{family}},
	}
}
