package migrate

import (
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/iprange"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/policy"
	"causeway/policy/manifest"
)

// addresses has what CIDRs in policies can match. A list is empty if it is unknown.
type addresses struct {
	pods, nodeIPs []netip.Prefix
	groups        []policy.Document
}

const privateCIDRs = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"

func prefixes(texts ...string) (all []netip.Prefix) {
	for text := range strings.FieldsSeq(strings.Join(texts, " ")) {
		if p, err := netip.ParsePrefix(text); err == nil {
			all = append(all, p.Masked())
		} else if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// cidrList returns the CIDRs in some settings for a values file, with their placeholders.
func cidrList(texts ...string) (all []string) {
	for _, prefix := range prefixes(texts...) {
		all = append(all, prefix.String())
	}
	for text := range strings.FieldsSeq(strings.Join(texts, " ")) {
		if placeholder.In(text) && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	return all
}

// pools returns the CIDRs from which Cilium allocates those of nodes.
func (c *check) pools() (all []string) {
	for _, family := range []string{"ipv4", "ipv6"} {
		if c.cilium.Get("ipam") == "cluster-pool" && c.otherPlugin() == "" && c.cilium.On("enable-"+family) {
			all = append(all, cidrList(c.cilium.Get("cluster-pool-"+family+"-cidr"))...)
		}
	}
	return all
}

func (c *check) findAddresses() *addresses {
	a := &addresses{}
	if c.cilium.Changed("cluster-pool-ipv4-cidr") { // Little of the default /8 is in use.
		a.pods = prefixes(c.pools()...)
	}
	for _, n := range c.nodes {
		a.pods = append(a.pods, prefixes(append(n.Spec.PodCIDRs, n.Spec.PodCIDR)...)...)
		for _, address := range n.Status.Addresses {
			a.nodeIPs = append(a.nodeIPs, prefixes(address.Address)...)
		}
	}
	for _, o := range c.all(policy.KindCIDRGroup) {
		d, err := manifest.Read("", o.JSON)
		a.groups = append(a.groups, d)
		if err != nil {
			c.fail(o.subject(), err.Error())
		}
	}
	return a
}

func overlaps(block netip.Prefix, except, others []netip.Prefix) bool {
	return slices.ContainsFunc(others, func(common netip.Prefix) bool {
		if !block.Overlaps(common) {
			return false
		}
		if block.Bits() > common.Bits() {
			common = block
		}
		return !iprange.AnyContains(except, common)
	})
}

// checkCIDRs compares whether a peer's CIDRs match pods and nodes. In Cilium that
// depends on policy-cidr-match-mode, and in Causeway on the policy's kind.
func (c policyCheck) checkCIDRs(r policy.Rule, p policy.Peer) {
	blocks := []netip.Prefix{p.Block}
	for _, group := range c.groups {
		if p.Of != nil && p.Of.Kind == policy.KindCIDRGroup && p.Of.Selects(&group) {
			blocks = append(blocks, group.Addresses...)
		}
	}
	matches := func(others []netip.Prefix) bool {
		return slices.ContainsFunc(blocks, func(b netip.Prefix) bool { return overlaps(b, p.Except, others) })
	}
	private := matches(prefixes(privateCIDRs, "fc00::/7"))
	everything := p.Block.Bits() == 0 && len(p.Except) == 0
	for i, what := range []string{"pods", "nodes"} {
		if inCilium := strings.Contains(c.cilium.Get("policy-cidr-match-mode"), what); inCilium != p.Outside {
			continue
		}
		v := wider(r)
		message := "Its CIDRs would also match the " + what + " in them, unlike today. Exclude those with except"
		if p.Outside {
			v = narrower(r)
			message = "Its CIDRs would no longer match the " + what + " in them. Select those by label or entity"
		}
		switch known := [][]netip.Prefix{c.pods, c.nodeIPs}[i]; {
		case everything:
			c.changes(v, message)
		case matches(known):
			c.changesLocally(v, message)
		case private && what == "pods" && slices.ContainsFunc(c.pools(), placeholder.In):
			pool := c.setting("cluster-pool-ipv4-cidr")
			c.fail(pool, "whether the CIDRs of "+c.of.name+" contain pods depends on it")
			c.suggest("--set ipam.operator.clusterPoolIPv4PodCIDRList=CIDR")
		case private && (known == nil || c.meshed()):
			c.changesLocally(differs, message)
		}
		if private && !everything { // The peers' addresses are unknown.
			c.Alongside.add(differs, c.of, message+betweenClusters)
		}
	}
}
