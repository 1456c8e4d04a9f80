package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
)

// probeTable exists only in the namespace of [ProbeNftables].
const probeTable = "causeway-probe"

// ruleKind is a chain that loads only if the kernel has a module.
type ruleKind struct {
	module string
	chain  chain
}

// ruleKinds has a rule of each kind that the tables need. nft_fib_inet is optional, and only
// a node that runs iptables needs nft_compat.
func ruleKinds() []ruleKind {
	filter := func(module string, rules ...rule) ruleKind {
		return ruleKind{module, filterChain(module, nftables.ChainHookInput, rules...)}
	}
	nat := func(module string, rules ...rule) ruleKind {
		return ruleKind{module, chain{module, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT, rules}}
	}
	anywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)

	return []ruleKind{
		filter("nf_tables", slices.Concat(isTo(anywhere), guardDrop)),
		filter("nft_ct", isDNATed(), rule{&expr.Notrack{}}),
		filter("nft_reject_inet", append(protocolIs(unix.IPPROTO_TCP), &expr.Reject{Type: unix.NFT_REJECT_TCP_RST})),
		nat("nft_chain_nat"),
		nat("nft_nat", toOwnSource(unix.NFPROTO_IPV4)),
		nat("nft_masq", rule{&expr.Masq{}}),
	}
}

// ProbeNftables reports what the kernel lacks for Causeway's nftables rules. It leaves rules in
// the calling thread's network namespace, which must therefore be a temporary one.
func ProbeNftables() error { return probeRules(ruleKinds()) }

func probeRules(kinds []ruleKind) error {
	space, err := namespace.Current()
	if err != nil {
		return err
	}
	defer space.Close()

	conn, err := openNftables(space)
	if err != nil {
		return err
	}

	load := func(kinds ...ruleKind) error {
		table := conn.AddTable(inetTable(probeTable))
		for _, k := range kinds {
			addChain(conn, table, k.chain, markOf(nil))
		}
		return conn.Flush()
	}
	cause := load(kinds...)
	if cause == nil {
		return nil
	}

	// The error does not name the rule.
	var missing []string
	for _, k := range kinds {
		if load(k) != nil {
			missing = append(missing, k.module)
		}
	}
	if missing == nil {
		return nil
	}
	return fmt.Errorf("the kernel rejects nftables rules: load the modules %s, or use a node image whose kernel has them: %w",
		strings.Join(missing, ", "), cause)
}
