package policies

import (
	"slices"

	"causeway/datapath"
	"causeway/policy"
)

// In chained mode, netfilter hides clients and backends behind nodes' addresses. This file decides when
// the datapath recovers them; see datapath/bpf/lib/origins.h.

// origins returns whose origins the nodes must tell each other. Without a deny rule or a guard's
// list of clients, this cluster's own connections take no detour.
func (c primaryCNI) origins(policies []*policy.Policy) (needed datapath.Origins) {
	for _, p := range policies {
		for _, spec := range p.Specs {
			for _, g := range spec.Guards {
				if slices.ContainsFunc(g.Direct, func(p policy.Peer) bool { return p.Kind == policy.Pod }) {
					needed.Peers = true
					needed.OwnPods = true
				}
			}
			for i := range spec.Rules {
				r := &spec.Rules[i]
				ingress := r.Direction == policy.Ingress
				denies := r.Action == policy.Deny && !c.handles(p)
				needed.Peers = needed.Peers || (ingress && (denies || selectsPods(r)))
				needed.OwnPods = needed.OwnPods || (denies && (ingress || selectsPods(r)))
				needed.Outsiders = needed.Outsiders || (denies && ingress && slices.ContainsFunc(r.Peers, isOutside))
			}
		}
	}
	return needed
}

// deniesClients reports whether a subject has an ingress deny rule that Causeway enforces
// inside the cluster.
func (c primaryCNI) deniesClients(policies []*policy.Policy, subject *policy.End) bool {
	applies := func(s policy.Spec) bool { return slices.ContainsFunc(s.Rules, isIngressDenial) && s.About(subject) }

	return slices.ContainsFunc(policies, func(p *policy.Policy) bool {
		return !c.handles(p) && slices.ContainsFunc(p.Specs, applies)
	})
}

func isIngressDenial(r policy.Rule) bool {
	return r.Direction == policy.Ingress && r.Action == policy.Deny
}

func isOutside(p policy.Peer) bool { return p.Kind == policy.World || p.Block.IsValid() }

func selectsPods(r *policy.Rule) bool {
	return slices.ContainsFunc(r.Peers, func(p policy.Peer) bool { return p.Kind == policy.Pod })
}

// syncOrigins follows changes of the policies, and of the nodes that are asked.
func (e *enforcer) syncOrigins() {
	var needed datapath.Origins
	if e.cfg.Node.Chained {
		needed = e.state.primary.origins(e.state.policies)
	}
	needed.ByQuestion, needed.Denials = e.asks, podDenials(e.state.policies)

	// A failure is retried with the other problems.
	if err := e.kernel.maps.PutOrigins(needed); err != nil {
		e.kernel.problems["origins"] = "rules may miss pods at node ports and host ports: " + err.Error()
	}

	if e.cfg.PublishDenials != nil && (e.published == nil || *e.published != needed.Denials) {
		e.published = &needed.Denials
		e.cfg.PublishDenials(needed.Denials)
	}
}
