package host

import (
	"net"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
)

// hostRouting is what the rules of a [HostGuard] depend on.
type hostRouting struct {
	// routes4 is true if the host itself has enabled IPv4 forwarding, as container runtimes do.
	routes4 bool
	// borrowed4 lists the interfaces that forward IPv4 only for Causeway's sake, and borrowed6
	// says the same of IPv6 on all of them.
	borrowed4 []string
	borrowed6 bool
	// guestBridges are the bridges that have only the host's containers and VMs.
	bridges, guestBridges []string
}

// GuardedLink is as datapath.GuardedLink.
type GuardedLink struct {
	Index                int
	Guests               bool
	Borrowed4, Borrowed6 bool
	Publishes6           bool
}

// guardedLinks states the rules of chains for each interface.
func (h hostRouting) guardedLinks(links []netlink.Link) (all []GuardedLink) {
	for _, link := range links {
		a := link.Attrs()
		if marks.IsOwnLink(a.Name) || a.Flags&net.FlagLoopback != 0 {
			continue
		}

		guests := slices.Contains(h.guestBridges, a.Name)
		all = append(all, GuardedLink{
			Index: a.Index, Guests: guests, Borrowed4: slices.Contains(h.borrowed4, a.Name),
			Borrowed6: h.borrowed6 && !(h.routes4 && guests), Publishes6: h.routes4,
		})
	}
	return all
}

var (
	guardPass = rule{&expr.Verdict{Kind: expr.VerdictReturn}}
	guardDrop = rule{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
)

func exactly(link string) string { return link + "\x00" }

func (h hostRouting) chains(cfg HostGuardConfig) []chain {
	input := append(h.fromInside(cfg), slices.Concat(isFrom(exactly("lo")), guardPass))
	for _, cidr := range cfg.Internal {
		input = append(input, slices.Concat(isTo(cidr), guardDrop))
	}

	toMesh := h.fromInside(cfg)
	for _, prefix := range marks.OwnLinkPrefixes {
		toMesh = append(toMesh, slices.Concat(linkIs(expr.CmpOpEq, prefix), guardDrop))
	}

	return []chain{
		filterChain("internal-addresses", nftables.ChainHookInput, input...),
		filterChain("into-the-mesh", nftables.ChainHookForward, toMesh...),
		filterChain("no-router", nftables.ChainHookForward, h.noRouter()...),
	}
}

// ownTraffic passes replies, and what comes from the mesh's interfaces.
func ownTraffic() []rule {
	isReply := ctLacks(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED)
	rules := []rule{slices.Concat(isReply, guardPass)}
	for _, prefix := range marks.OwnLinkPrefixes {
		rules = append(rules, slices.Concat(isFrom(prefix), guardPass))
	}
	return rules
}

// fromInside passes the clients that may use the mesh's addresses.
func (h hostRouting) fromInside(cfg HostGuardConfig) []rule {
	rules := ownTraffic()
	for _, bridge := range h.guestBridges {
		rules = append(rules, slices.Concat(isFrom(exactly(bridge)), guardPass))
	}
	for _, cidr := range cfg.Routed {
		rules = append(rules, slices.Concat(sourceIn(cidr), guardPass))
	}
	return rules
}

// noRouter drops what the host would not forward without Causeway.
func (h hostRouting) noRouter() []rule {
	rules := ownTraffic()
	for _, prefix := range marks.OwnLinkPrefixes {
		rules = append(rules, slices.Concat(linkIs(expr.CmpOpEq, prefix), guardPass)) // See into-the-mesh.
	}

	// With br_netfilter, frames that stay on one bridge pass this hook too.
	for _, bridge := range h.bridges {
		rules = append(rules, slices.Concat(isFrom(exactly(bridge)), linkIs(expr.CmpOpEq, exactly(bridge)), guardPass))
	}

	for _, link := range h.borrowed4 {
		rules = append(rules, slices.Concat(familyIs(unix.NFPROTO_IPV4), isFrom(exactly(link)), guardDrop))
	}
	if !h.borrowed6 {
		return rules
	}

	// A container runtime finds IPv6 forwarding enabled, and leaves no trace of needing it. So
	// its containers get what Docker allows: connections out, and published ports.
	ipv6 := familyIs(unix.NFPROTO_IPV6)
	if !h.routes4 {
		return append(rules, slices.Concat(ipv6, guardDrop))
	}
	for _, bridge := range h.guestBridges {
		rules = append(rules, slices.Concat(isFrom(exactly(bridge)), guardPass))
	}
	return append(rules, slices.Concat(ipv6, ctLacks(expr.CtKeySTATUS, ctStatusDNAT), guardDrop))
}
