package policies

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/internal/services"
	"causeway/lb"
	"causeway/policy"
)

// shadowWarnings reports a policy under which the primary plugin may deny connections to L7
// Services. It sees their shadow addresses, which no rule for their pods matches. p and
// others must be resolved.
func (c primaryCNI) shadowWarnings(p *policy.Policy, others []*policy.Policy, v view) (warnings []string) {
	isolates := func(s policy.Spec) bool { return s.Nodes == nil && s.Isolates[policy.Egress] }
	if !c.handles(p) || p.Ref.OfPlugin() || !slices.ContainsFunc(p.Specs, isolates) {
		return nil
	}

	for _, cidr := range services.ShadowCIDRs() {
		shadow := firstL7Frontend(v, cidr)
		if shadow == nil {
			continue
		}

		denies := func(s policy.Spec) bool {
			allows := func(other *policy.Policy) bool { return c.handles(other) && allowsShadow(other, s.Subject, shadow) }
			return isolates(s) && !allows(p) && !slices.ContainsFunc(others, allows)
		}
		if slices.ContainsFunc(p.Specs, denies) {
			warnings = append(warnings, fmt.Sprintf("if the primary CNI plugin enforces it, its pods cannot reach "+
				"L7 Services such as %s, which that plugin sees at shadow addresses: allow egress to %s",
				shadow.ServicePort.Service, cidr))
		}
	}
	return warnings
}

// firstL7Frontend returns an L7 frontend in a shadow CIDR, or nil.
func firstL7Frontend(v view, cidr netip.Prefix) *lb.Frontend {
	// Keys begin with the address, so its first group avoids a scan of all frontends.
	text := netip.AddrPortFrom(cidr.Addr(), 0).String()
	group := text[:strings.IndexAny(text, ".:")+1]

	for f := range withPrefix(v, v.Frontends, group) {
		if f.L7 && cidr.Contains(f.Address) {
			return f
		}
	}
	return nil
}

// allowsShadow reports whether a policy lets all pods of a selector reach shadow addresses.
func allowsShadow(p *policy.Policy, pods policy.Selector, shadow *lb.Frontend) bool {
	to := &policy.End{Kind: policy.World, Address: shadow.Address}
	hasPort := func(port policy.Port) bool {
		return port.Protocol == policy.TCP && port.First <= shadow.Port && shadow.Port <= port.Last
	}

	for _, spec := range p.Specs {
		if spec.Nodes != nil || !implies(pods, spec.Subject) {
			continue
		}
		for _, rule := range spec.Rules {
			if rule.Direction != policy.Egress || rule.Action != policy.Allow {
				continue
			}

			// Whoever names the CIDR has chosen its ports, but a rule for DNS anywhere is no help.
			portAllowed := len(rule.Ports) == 0 || slices.ContainsFunc(rule.Ports, hasPort)
			allows := func(peer policy.Peer) bool { return peer.Matches(to) && (portAllowed || peer.Block.Bits() > 0) }
			if slices.ContainsFunc(rule.Peers, allows) {
				return true
			}
		}
	}
	return false
}
