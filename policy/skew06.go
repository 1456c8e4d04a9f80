package policy

import "slices"

// Closure is a rule that closes traffic which 0.6.0 left open. It has no Rule if the
// policy does so as a whole.
type Closure struct {
	Cited
	Closes Closed
}

// String names the rule or the policy.
func (c Closure) String() string {
	if c.Rule == nil {
		return c.Policy.String()
	}
	return c.Cited.String()
}

// Closed is a kind of traffic.
type Closed uint8

const (
	// ClosesPeerPods is for a deny rule with a pod selector that names no cluster.
	ClosesPeerPods Closed = iota
	// ClosesPeerNodes is for a deny rule with a node selector.
	ClosesPeerNodes
	// ClosesOmitted is for a rule that selects other clusters' pods by a volatile label.
	ClosesOmitted
	// ClosesOwnNode is for a rule with DeniesHost or DeniesHostOf. [Decide] tells whether it
	// denies a port of a pod.
	ClosesOwnNode
	// ClosesInterfaces is for a host firewall, which 0.6.0 did not apply on VPN devices,
	// container bridges and the primary plugin's IP-in-IP and WireGuard tunnels.
	ClosesInterfaces
)

// NewlyDenied returns what each enforced rule closes since 0.6.0. The policies must
// not be resolved.
func NewlyDenied(policies []*Policy) (all []Closure) {
	for _, p := range Enforced(policies) {
		if slices.ContainsFunc(p.Specs, func(s Spec) bool { return s.Nodes != nil }) {
			all = append(all, Closure{Cited{Policy: p}, ClosesInterfaces})
		}

		for _, spec := range p.Specs {
			for i := range spec.Rules {
				for _, closed := range spec.Rules[i].newlyClosed() {
					all = append(all, Closure{Cited{p, &spec.Rules[i]}, closed})
				}
			}
		}
	}
	return all
}

// RestrictsGateways returns the directions in which an enforced policy can deny a gateway's
// traffic. 0.6.0 applies no policy to gateways.
func (p *Policy) RestrictsGateways() (directions [2]bool) {
	for _, spec := range p.Specs {
		for _, d := range []Direction{Egress, Ingress} {
			denies := slices.ContainsFunc(spec.Rules, func(r Rule) bool { return r.Direction == d && r.Action == Deny })
			directions[d] = directions[d] || (spec.Gateways && !p.Audit && (spec.Isolates[d] || denies))
		}
	}
	return directions
}

func (r *Rule) newlyClosed() (all []Closed) {
	denies := r.Action == Deny
	for _, p := range r.Peers {
		named := p.Pods.Names(ClusterLabel)
		if denies && ((p.Kind == Pod && !named) || p.Of.mayHavePods()) {
			all = append(all, ClosesPeerPods)
		}
		if denies && p.Of != nil && p.Of.Kind == KindNode {
			all = append(all, ClosesPeerNodes)
		}

		byOmitted := func(q Requirement) bool { return IsVolatile(q.Key) && denies != q.Not && (denies || named) }
		if slices.ContainsFunc(p.Pods, byOmitted) {
			all = append(all, ClosesOmitted)
		}
	}
	if r.DeniesHost || r.DeniesHostOf != nil {
		all = append(all, ClosesOwnNode)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// mayHavePods reports whether r selects Services other than that of the API servers,
// which has no selector.
func (r *Reference) mayHavePods() bool {
	if r == nil || r.Kind != KindService {
		return false
	}
	return !slices.ContainsFunc(r.Select, func(q Requirement) bool {
		return q.Key == NameLabel && !q.Not && slices.Equal(q.Values, []string{"kubernetes"})
	})
}

// DeniedAtPort returns the enforced deny rules that 0.6.0 did not apply at a node port or host
// port in front of backend.To, with that pod's protocol and port. The policies must be resolved.
func DeniedAtPort(policies []*Policy, backend *Connection) (all []Cited) {
	for _, p := range Enforced(policies) {
		for _, spec := range p.Specs {
			for i := range spec.Rules {
				r := &spec.Rules[i]
				applies := r.Action == Deny && r.hasPort(backend) && (r.Direction == Egress || spec.About(&backend.To))
				if applies && slices.ContainsFunc(r.Peers, func(p Peer) bool { return r.missedAtPort(&p, &backend.To) }) {
					all = append(all, Cited{p, r})
				}
			}
		}
	}
	return all
}

// missedAtPort reports whether a peer selects what 0.6.0 took for an external client, or for the node.
func (r *Rule) missedAtPort(p *Peer, backend *End) bool {
	if r.Direction == Egress {
		return !p.Any && p.Matches(backend)
	}
	return p.Kind == Pod || p.Kind == RemoteNode || (p.Block.IsValid() && !p.Outside)
}
