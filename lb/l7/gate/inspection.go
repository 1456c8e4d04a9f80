package gate

import (
	"net/netip"
	"slices"

	"causeway/policy"
)

// Rules returns the enforced L7 rules, for all names of the address.
func (v *Verdict) Rules() []*policy.L7 { return v.enforced.Only }

// Inspecting returns the rule that terminates TLS with this SNI, or nil.
func (v *Verdict) Inspecting(serverName string) *policy.Inspection {
	return policy.Inspecting(v.enforced.For(&policy.Said{ServerName: serverName, TLS: true}).Only, serverName)
}

// PassesOtherProtocols reports whether a connection that is neither TLS nor HTTP
// is allowed despite L7 rules, because of another name at the address.
func (v *Verdict) PassesOtherProtocols() bool {
	return len(v.Rules()) > 0 && v.Permits(&policy.Said{})
}

// Rewrites reports whether a plaintext request may need to be changed or encrypted.
func (v *Verdict) Rewrites() bool {
	return slices.ContainsFunc(v.Rules(), func(l *policy.L7) bool {
		return l.Inspection != nil && !l.Inspection.Terminates()
	})
}

// Permits is Allows without counting.
func (v *Verdict) Permits(traffic *policy.Said) bool { return v.enforced.Allows(traffic) }

// Decide is like Allows, but also returns the rewrite that the caller must apply.
func (p *Pass) Decide(backend netip.AddrPort, traffic *policy.Said) (policy.Rewrite, bool) {
	v := p.Verdict(backend)
	allowed, audited := v.decide(traffic)
	if !allowed {
		return policy.Rewrite{}, false
	}
	p.noteAudit(traffic.Request, audited)
	return v.enforced.Rewrite(traffic), true
}
