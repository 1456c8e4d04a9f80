package suggest

import (
	"causeway/policy"
)

func (p *plan) networkPolicySpec(s *subject) object {
	spec := object{"podSelector": matchLabels(s.labels)}
	var types []string
	for _, d := range p.o.Directions {
		kind := "Egress"
		field := "to"
		if d == policy.Ingress {
			kind = "Ingress"
			field = "from"
		}
		types = append(types, kind)
		var grants []grant
		for t, r := range s.rules[d] {
			for _, e := range p.networkPolicyEntries(t.peer, r) {
				grants = append(grants, grant{entry: e, port: t.port})
			}
		}
		var rules []object
		for _, g := range groupGrants(grants) {
			var ports []object
			for _, port := range g.ports {
				ports = append(ports, object{"port": port.number, "protocol": port.protocol})
			}
			rules = append(rules, object{field: g.peers, "ports": ports})
		}
		if len(rules) > 0 {
			spec[d.String()] = rules
		}
	}
	spec["policyTypes"] = types
	return spec
}

func (p *plan) networkPolicyEntries(to peer, r *rule) []entry {
	block := func(cidr string) any { return object{"ipBlock": object{"cidr": cidr}} }
	e := entry{kind: to.kind, id: to.String()}
	switch {
	case to.kind == kindPods:
		peer := object{"podSelector": matchLabels(p.peerLabels(to.selector))}
		if namespace := to.selector.namespace; namespace != p.o.Namespace {
			peer["namespaceSelector"] = matchLabels(map[string]string{policy.NameLabel: namespace})
		}
		e.value = peer
	case to.kind == kindGateway:
		e.value = object{"namespaceSelector": matchLabels(map[string]string{policy.EntityLabel: string(policy.Gateway)})}
	case r.anywhere && to.ipv6:
		e.id, e.value = "::/0", block("::/0")
	case r.anywhere:
		e.id, e.value = "0.0.0.0/0", block("0.0.0.0/0")
	default:
		return addressEntries(r, block)
	}
	return []entry{e}
}
