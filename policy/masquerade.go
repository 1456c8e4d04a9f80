package policy

import "slices"

// A peer's pod at a node port or host port is both that pod and the external client that
// it was before the clusters were connected. The rules that select the pod decide first.
// A wildcard selects no one in particular, so it does not lift a rule that denies the
// external client. See datapath/bpf/lib/policy_clients.h.

// decideMasqueraded is Decide for the ingress of a client with End.External.
func decideMasqueraded(policies []*Policy, c *Connection) Verdict {
	if c.From.Claimed {
		if v, denied := Denies(policies, Ingress, c); denied {
			return v
		}
	} else if selects(policies, Ingress, c) {
		return decide(policies, Ingress, c)
	}

	external := *c
	external.From = *c.From.External
	external.Authenticated = false
	return decide(policies, Ingress, &external)
}

// Denies reports whether a rule selects the other end of a connection, and denies it. That
// is all that applies to an end whose identity is only claimed, such as the backend behind
// another node's node port.
func Denies(policies []*Policy, d Direction, c *Connection) (v Verdict, denied bool) {
	if !selects(policies, d, c) {
		return Verdict{}, false
	}

	plain := *c
	plain.Authenticated = true
	plain.Said = nil
	v = decide(policies, d, &plain)
	return v, !v.Allowed
}

// selects reports whether a rule that matches the other end by identity or address decides.
func selects(policies []*Policy, d Direction, c *Connection) bool {
	subject, peer := c.ends(d)
	rules, isolating := rulesOf(policies, subject, d)
	rules = withExemptions(rules, c)

	var first [Baseline + 1]*Rule
	reachesBaseline := !skipsBaseline(isolating)
	for _, r := range rules {
		if !r.hasPeer(peer) || !r.hasPort(c) {
			continue
		}
		tier := r.Policy.Tier
		reachesBaseline = reachesBaseline && tier != Network
		if first[tier] == nil && slices.ContainsFunc(r.Peers, func(p Peer) bool { return !p.Any && r.matchesBy(&p, peer) }) {
			first[tier] = r.Rule
		}
	}

	if first[Network] != nil || (first[Admin] != nil && first[Admin].Action != Pass) {
		return true
	}
	// After a Pass in the last tier, only its isolation is left.
	return first[Baseline] != nil && reachesBaseline && (first[Baseline].Action != Pass || len(isolating) > 0)
}

// Permit evaluates a connection with a Standing.
func (s *Set) Permit(d Direction, st *Standing, protocol Protocol, port uint16) Permit {
	if !st.Masqueraded {
		return s.Judge(d, st.Peers, protocol, port, st.Authenticated)
	}

	if s.selects(d, st.Peers, protocol, port) {
		own := s.Judge(d, st.Peers, protocol, port, st.Authenticated || st.Claimed)
		if !st.Claimed || !own.Allowed {
			return own
		}
	}
	return s.Judge(d, st.External, protocol, port, false)
}

// selects is the function of that name for compiled rules.
func (s *Set) selects(d Direction, peers []ID, protocol Protocol, port uint16) bool {
	const networkRule = flagAllow | flagDeny | flagNarrow

	var own, wildcard Effect
	for i := range s.Matches {
		m := &s.Matches[i]
		if m.Direction != d || !m.hasPort(protocol, port) {
			continue
		}
		if slices.ContainsFunc(m.Peers, func(id ID) bool { return id != Anybody && slices.Contains(peers, id) }) {
			own = own.add(m.Effect)
		}
		if slices.Contains(m.Peers, Anybody) {
			wildcard = wildcard.add(m.Effect)
		}
	}

	_, byAdmin := finalAction(own.Admin)
	_, byBaseline := finalAction(own.Baseline)
	return byAdmin || own.Flags&networkRule != 0 || (byBaseline && wildcard.Flags&(networkRule|flagIsolated) == 0)
}
