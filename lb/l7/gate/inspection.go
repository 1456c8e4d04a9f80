package gate

import (
	"net/netip"
	"slices"

	"causeway/policy"
)

// Rules returns the enforced L7 rules, one of which must match.
func (v *Verdict) Rules() []*policy.L7 { return v.enforced.Only }

// Rewrites reports whether a plaintext request may need to be changed or encrypted.
func (v *Verdict) Rewrites() bool {
	return slices.ContainsFunc(v.Rules(), func(l *policy.L7) bool { return l.Inspection != nil && !l.Inspection.Terminates() })
}

// Permits is Allows without counting.
func (v *Verdict) Permits(said *policy.Said) bool { return v.enforced.Allows(said) }

// Decide is Allows for a caller that carries out the result.
func (p *Pass) Decide(backend netip.AddrPort, said *policy.Said) (policy.Rewrite, bool) {
	v := p.Verdict(backend)
	allowed, audited := v.decide(said)
	if !allowed {
		return policy.Rewrite{}, false
	}
	p.noteAudit(said.Request, audited)
	return v.enforced.Rewrite(said), true
}
