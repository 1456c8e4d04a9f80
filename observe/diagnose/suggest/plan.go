package suggest

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/policy"
)

// plan holds the rules for one cluster, before they are written as either kind.
type plan struct {
	*Collector
	report
	cluster   string
	selectors map[*podSet]*selector
	subjects  map[*selector]*subject
	// allowed has the edges that work, by client.
	allowed map[peer]map[edgeKey]*edge
}

// subject is the pods of one policy.
type subject struct {
	*selector
	rules [2]map[target]*rule // by policy.Direction
}

// target is a port of a peer or, for ingress, a peer at a port of the subject.
type target struct {
	peer peer
	port port
}

// rule has the details of a target.
type rule struct {
	// addresses are those of a peer that is not a pod. anywhere replaces them.
	addresses []netip.Addr
	anywhere  bool
	// dns is set for a DNS server, and proxied if existing L7 rules apply.
	dns, proxied bool
}

func (r *rule) addAddresses(addresses []netip.Addr, anywhere bool) {
	r.addresses = append(r.addresses, addresses...)
	slices.SortFunc(r.addresses, netip.Addr.Compare)
	r.addresses = slices.Compact(r.addresses)
	r.anywhere = r.anywhere || anywhere
}

// link is an edge as the policy of one of its ends sees it.
type link struct {
	subject   *subject
	direction policy.Direction
	target
	*edge
}

func (c *Collector) plan(cluster string) *plan {
	p := &plan{
		Collector: c, cluster: cluster, selectors: chooseSelectors(c.pods), subjects: map[*selector]*subject{},
		allowed: map[peer]map[edgeKey]*edge{}, report: newReport(),
	}
	for key, e := range c.edges {
		if client := anyExternal(key.from); c.allows(e.evidence) {
			if p.allowed[client] == nil {
				p.allowed[client] = map[edgeKey]*edge{}
			}
			p.allowed[client][key] = e
		}
	}
	var rejected []link
	for key, e := range c.edges {
		if p.isReply(key, e) || p.hasBackendEdge(key, e) {
			continue
		}
		for _, l := range p.links(key, e) {
			l.peer.imported = c.imports[l.peer.service]
			if c.allows(e.evidence) {
				p.allow(l)
			} else {
				rejected = append(rejected, l)
			}
		}
	}
	for _, s := range p.subjects {
		p.completeDNS(s)
	}
	for _, l := range rejected {
		p.reject(l)
	}
	p.review()
	return p
}

// anyExternal returns one peer for all external addresses and names.
func anyExternal(p peer) peer {
	if p.kind == kindName || p.kind == kindWorld {
		return peer{kind: kindWorld}
	}
	return p
}

// isReply reports whether an edge is the reverse of another. That happens to a UDP
// reply after its flow has expired, and if a node guessed the client of a TCP
// connection whose start it had not seen.
func (p *plan) isReply(key edgeKey, e *edge) bool {
	if e.evidence.has(opened) || e.sourcePort == 0 {
		return false
	}
	for other, o := range p.allowed[anyExternal(key.to)] {
		if anyExternal(other.to) == anyExternal(key.from) && other.port == (port{key.port.protocol, e.sourcePort}) &&
			e.sourcePort != key.port.number && (o.evidence.has(opened) || key.port.number > e.sourcePort) {
			return true
		}
	}
	return false
}

// hasBackendEdge reports whether an edge ends at a Service, and another edge shows
// the client at that Service's backends. Policies see only those.
func (p *plan) hasBackendEdge(key edgeKey, e *edge) bool {
	if key.to.kind != kindService || (e.evidence.has(denied) && !e.evidence.has(worked)) {
		return false
	}
	for other, o := range p.allowed[key.from] {
		if other.to.kind == kindService || other.port.protocol != key.port.protocol {
			continue
		}
		// A backend's node does not know the Service. Only kube-proxy keeps the client's port.
		near := other.to.kind == kindPods && other.to.pods.namespace == key.to.service.Namespace
		if slices.Contains(o.services, key.to.service) || (near && (e.evidence.has(balanced) || e.sharesSocket(o))) {
			return true
		}
	}
	return false
}

// links returns an edge for each of its ends that needs a rule. Every end in the
// namespace gets a policy, even without one.
func (p *plan) links(key edgeKey, e *edge) (links []link) {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		own := key.from
		other := key.to
		if d == policy.Ingress {
			own, other = other, own
		}
		if own.kind != kindPods || own.pods.cluster != p.cluster || own.pods.namespace != p.o.Namespace {
			continue
		}
		s := p.subject(p.selectors[own.pods])
		// A node always reaches its pods.
		if !slices.Contains(p.o.Directions, d) || (d == policy.Ingress && other.kind == kindHost) {
			continue
		}
		other.selector = p.selectors[other.pods]
		other.pods = nil
		links = append(links, link{s, d, target{other, key.port}, e})
	}
	return links
}

func (p *plan) subject(s *selector) *subject {
	if p.subjects[s] == nil {
		p.subjects[s] = &subject{selector: s, rules: [2]map[target]*rule{{}, {}}}
	}
	return p.subjects[s]
}

// allow adds the rule for a link, or reports why there can be none.
func (p *plan) allow(l link) {
	if why := p.inexpressible(l); why != "" {
		p.notAllowed(l, why)
		return
	}
	p.explain(l)
	if l.peer.kind == kindService {
		// The Service's port is not the one that policies see.
		l.port = port{}
		if l.peer.service == apiService {
			l.peer = peer{kind: kindAPIServer}
		}
	}
	r := l.subject.rule(l.direction, l.target)
	r.addAddresses(l.wanted, l.peer.kind == kindWorld && l.hidden)
	r.dns = r.dns || (l.port.protocol != "" && l.evidence.has(dnsQuery)) || l.port == port{"UDP", dnsPort}
	r.proxied = r.proxied || l.evidence.has(proxied)
}

func (s *subject) rule(d policy.Direction, t target) *rule {
	if s.rules[d][t] == nil {
		s.rules[d][t] = &rule{}
	}
	return s.rules[d][t]
}

// inexpressible returns why no rule can allow just this link, or "".
func (p *plan) inexpressible(l link) string {
	const remedy = "; use --kind " + policy.KindCilium
	switch {
	case l.peer.kind == kindUnknown:
		return "the flow records lack the pod's labels"
	case l.port.protocol == "" || (l.port.number == 0 && !l.port.icmp()):
		return "the flow records lack the protocol or port"
	case l.peer.kind == kindService && !validService(l.peer.service):
		return "the Service's name is invalid"
	case l.peer.kind == kindWorld && len(l.wanted) == 0 && !l.hidden:
		return "the flow records lack the address"
	case p.cilium():
		return ""
	case l.port.icmp():
		return "a NetworkPolicy cannot allow ICMP without allowing all ports" + remedy
	case l.peer.kind == kindService:
		return "the flows show no backend, and a NetworkPolicy cannot select a Service" + remedy
	case l.peer.kind.isMachine() && len(l.wanted) == 0:
		return "the flow records lack the address" + remedy
	}
	return ""
}

func validService(name lb.Name) bool {
	return validate.Name("namespace", name.Namespace) == nil && validate.Name("service", name.Name) == nil
}

func (s *subject) usesNames() bool {
	for t := range s.rules[policy.Egress] {
		if t.peer.kind == kindName {
			return true
		}
	}
	return false
}

// dnsServers returns the targets to which a subject sends DNS queries.
func (s *subject) dnsServers() map[target]*rule {
	servers := maps.Clone(s.rules[policy.Egress])
	maps.DeleteFunc(servers, func(t target, r *rule) bool { return !r.dns || t.peer.kind == kindName })
	return servers
}

// completeDNS gives FQDN rules a DNS server, and allows TCP wherever DNS uses UDP:
// a resolver retries over TCP when a response is truncated.
func (p *plan) completeDNS(s *subject) {
	if s.usesNames() && len(s.dnsServers()) == 0 {
		kubeDNS := &selector{cluster: p.cluster, namespace: "kube-system", labels: identity.Labels{"k8s-app": "kube-dns"}}
		s.rule(policy.Egress, target{peer{kind: kindPods, selector: kubeDNS}, port{"UDP", dnsPort}}).dns = true
		p.warnf("%s: toFQDNs needs a DNS rule, but no DNS query was observed; the policy assumes the server %s",
			s, kubeDNS)
	}
	for d, rules := range s.rules {
		for t, udp := range maps.Clone(rules) {
			if udp.dns && t.port.protocol == "UDP" {
				tcp := s.rule(policy.Direction(d), target{t.peer, port{"TCP", t.port.number}})
				tcp.addAddresses(udp.addresses, udp.anywhere)
				tcp.dns = true
			}
		}
	}
}

// sortedSubjects returns the subjects in the order of the output.
func (p *plan) sortedSubjects() []*subject {
	return slices.SortedFunc(maps.Values(p.subjects), func(a, b *subject) int {
		return strings.Compare(a.String(), b.String())
	})
}
