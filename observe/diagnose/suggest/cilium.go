package suggest

import (
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// maxCiliumPorts is the limit of Cilium's CRD for a list of ports or ICMP types.
const maxCiliumPorts = 40

// The classes of ports in Cilium's rules.
const (
	classDNS = iota
	classPorts
	classICMP
	classAnyPort
)

func (p *plan) ciliumSpec(s *subject) object {
	spec := object{"endpointSelector": matchLabels(s.labels)}
	for _, d := range p.o.Directions {
		var rules []object
		for _, g := range groupGrants(p.ciliumGrants(s, d)) {
			rules = append(rules, ciliumRules(d, g)...)
		}
		if len(rules) == 0 {
			rules = []object{{}} // An empty rule isolates, and allows nothing.
		}
		spec[d.String()] = rules
	}
	return spec
}

func (p *plan) ciliumGrants(s *subject, d policy.Direction) (grants []grant) {
	// Only FQDN rules are worth sending queries through the proxy.
	var servers map[target]*rule
	if d == policy.Egress && s.usesNames() {
		servers = s.dnsServers()
	}
	for t, r := range s.rules[d] {
		class := classPorts
		switch {
		case t.port.protocol == "":
			class = classAnyPort
		case t.port.icmp():
			class = classICMP
		case servers[t] != nil:
			class = classDNS
		}
		for _, e := range p.ciliumEntries(t.peer, r) {
			grants = append(grants, grant{e, t.port, class})
		}
	}
	return grants
}

func (p *plan) ciliumEntries(to peer, r *rule) []entry {
	e := entry{kind: to.kind, id: to.String()}
	switch {
	case to.kind == kindPods:
		labels := p.peerLabels(to.selector)
		if to.selector.namespace != p.o.Namespace {
			labels[identity.NamespaceLabel] = to.selector.namespace
		}
		e.field, e.value = "Endpoints", matchLabels(labels)
	case to.kind == kindService:
		e.field = "Services"
		e.value = object{"k8sService": object{"namespace": to.service.Namespace, "serviceName": to.service.Name}}
	case to.kind == kindName:
		e.field = "FQDNs"
		e.value = object{"matchName": to.name}
	case to.kind == kindWorld && !r.anywhere:
		return addressEntries(r, func(cidr string) any { return cidr })
	default:
		e.field = "Entities"
		e.value = entities[to.kind]
	}
	return []entry{e}
}

func ciliumRules(d policy.Direction, g *group) (rules []object) {
	field := "to" + g.field
	if d == policy.Ingress {
		field = "from" + g.field
	}
	for ports := range slices.Chunk(g.ports, maxCiliumPorts) {
		r := object{field: g.peers}
		switch list := ciliumPorts(ports); g.class {
		case classDNS:
			r["toPorts"] = []object{{"ports": list, "rules": object{"dns": []object{{"matchPattern": "*"}}}}}
		case classPorts:
			r["toPorts"] = []object{{"ports": list}}
		case classICMP:
			r["icmps"] = []object{{"fields": list}}
		}
		rules = append(rules, r)
	}
	return rules
}

func ciliumPorts(ports []port) (list []object) {
	for _, p := range ports {
		if family, ok := strings.CutPrefix(p.protocol, "ICMP"); ok {
			list = append(list, object{"family": "IP" + family, "type": p.number})
		} else {
			list = append(list, object{"port": strconv.Itoa(int(p.number)), "protocol": p.protocol})
		}
	}
	return list
}
