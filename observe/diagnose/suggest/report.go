package suggest

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/phrase"
	"causeway/policy"
)

const (
	// maxFindings bounds each kind of warnings about traffic.
	maxFindings = 100
	// firstEphemeralPort starts Linux's default range of client ports.
	firstEphemeralPort = 32768
)

// report collects the warnings about a plan.
type report struct {
	general map[string]bool
	// remarks are about traffic that is allowed, and omissions about the rest.
	remarks, omissions findings
}

// findings has the ports for which the same is true of two peers.
type findings map[finding][]port

type finding struct{ from, to, text string }

func newReport() report {
	return report{general: map[string]bool{}, remarks: findings{}, omissions: findings{}}
}

func (r *report) warnf(format string, args ...any) { r.general[fmt.Sprintf(format, args...)] = true }

func (f findings) add(l link, addresses []netip.Addr, text string) {
	key := finding{l.subject.String(), l.peer.String(), text}
	if len(addresses) > 0 {
		key.to += " (" + listOf(addresses) + ")"
	}
	if l.direction == policy.Ingress {
		key.from, key.to = key.to, key.from
	}
	f[key] = keepLowest(f[key], l.port, maxListed+1, comparePorts)
}

func comparePorts(a, b port) int {
	return cmp.Or(cmp.Compare(a.number, b.number), strings.Compare(a.protocol, b.protocol))
}

func (f findings) lines(prefix string) (lines []string) {
	for key, ports := range f {
		lines = append(lines, fmt.Sprintf("%s%s -> %s on %s: %s", prefix, key.from, key.to, listOf(ports), key.text))
	}
	slices.Sort(lines)
	return phrase.Shorten(lines, maxFindings, prefix+"%d more pairs of peers")
}

func (r *report) warnings() []string {
	general := slices.Sorted(maps.Keys(r.general))
	return slices.Concat(general, r.remarks.lines("allowed: "), r.omissions.lines("not allowed: "))
}

func (r *report) notAllowed(l link, why string) { r.omissions.add(l, l.wanted, why) }

// failure describes traffic that did not work, or returns "" if nothing failed.
func (e *edge) failure() string {
	switch {
	case e.evidence.has(denied):
		return "denied by a policy"
	case e.evidence.has(dropped):
		return "dropped: " + e.reason
	case e.evidence.has(balanced):
		return "no backend is known to have accepted it"
	case e.evidence.has(refused):
		return "refused"
	case e.evidence.has(unanswered | sent):
		return "no reply"
	}
	return ""
}

// reject reports a link that gets no rule of its own.
func (p *plan) reject(l link) {
	switch r := l.subject.rules[l.direction][l.target]; {
	case l.failure() == "":
	case r == nil:
		p.omissions.add(l, l.tried, l.failure())
	case l.evidence.has(denied):
		p.remarks.add(l, nil, "some of it was denied by a policy")
	}
}

// explain reports where the rule for a link differs from what was observed.
func (p *plan) explain(l link) {
	remark := func(format string, args ...any) { p.remarks.add(l, nil, fmt.Sprintf(format, args...)) }
	listed := l.peer.kind == kindWorld && !l.hidden && len(l.wanted) <= p.o.MaxAddresses
	others := slices.DeleteFunc(slices.Clone(l.tried), func(a netip.Addr) bool { return slices.Contains(l.wanted, a) })
	switch {
	case listed && len(others) > 0:
		p.omissions.add(l, others, "denied, refused or no reply")
	case !l.evidence.has(worked|sent) || (l.evidence.has(deniedAtL7) && !l.evidence.has(served)):
		remark("%s", l.failure())
	case l.evidence.has(denied):
		remark("some of it was denied by a policy")
	}
	if !l.evidence.has(opened) && l.port.number >= firstEphemeralPort && !l.port.icmp() {
		remark("the flows lack its start, so this may be a client's port")
	}
	if l.peer.kind == kindService {
		remark("the flows show no backend, so the rule allows all ports of the Service's backends")
	}
	if strings.Contains(l.peer.name, ".svc.") {
		remark("if this is a cluster IP, the rule has no effect: policies see the Service's backends")
	}
	if !p.cilium() {
		p.explainNetworkPolicy(l, remark)
	}
}

func (p *plan) explainNetworkPolicy(l link, remark func(string, ...any)) {
	switch kind := l.peer.kind; {
	case kind == kindWorld && len(l.names) > 0:
		remark("a NetworkPolicy cannot match DNS names, so it has the addresses that were observed for %s",
			listOf(l.names))
	case kind == kindRemoteNode && l.direction == policy.Ingress:
		remark("a NetworkPolicy cannot select nodes, and its ipBlocks do not match a node that connects through "+
			"the tunnel, as L7 health checks do; use --kind %s", policy.KindCilium)
	case kind.isMachine():
		remark("a NetworkPolicy cannot select nodes or the API server, so it has only the observed addresses")
	case kind == kindGateway:
		remark("only Causeway knows this selector; in chained mode, add ipBlocks for the primary CNI plugin")
	}
}

// review finishes the rules, and reports those that allow more than was observed.
func (p *plan) review() {
	var withoutDNS []string
	for _, s := range p.sortedSubjects() {
		p.reviewSelector(s.selector)
		for d, rules := range s.rules {
			for t, r := range rules {
				p.reviewRule(link{subject: s, direction: policy.Direction(d), target: t}, r)
			}
		}
		if len(s.rules[policy.Egress]) > 0 && len(s.dnsServers()) == 0 {
			withoutDNS = append(withoutDNS, s.String())
		}
	}
	if len(withoutDNS) > 0 {
		p.warnf("no DNS query was observed, so DNS is not allowed, for %s", listOf(withoutDNS))
	}
	if p.unidentified {
		p.warnf("some flows lack the labels of their pod in namespace %s, and get no rule", p.o.Namespace)
	}
	if p.truncated {
		p.warnf("more than %d kinds of traffic failed: some are not reported, and UDP is allowed only if it arrived",
			maxUnconfirmed)
	}
}

func (p *plan) reviewSelector(s *selector) {
	if len(s.labels) == 0 {
		p.warnf("%s: some pods have no stable label, so this selects their whole namespace; label them", s)
	} else if len(s.others) > 0 {
		p.warnf("%s also selects %s, which no stable label excludes", s, listOf(s.others))
	}
}

func (p *plan) reviewRule(l link, r *rule) {
	if l.peer.kind == kindPods {
		p.reviewSelector(l.peer.selector)
	}
	if r.proxied && !(r.dns && l.subject.usesNames()) {
		p.remarks.add(l, nil, "this rule overrides the L7 rules of an existing policy")
	}
	scope := "every external address"
	if !p.cilium() {
		scope = "every address, including all pods"
	}
	switch {
	case r.anywhere:
		p.remarks.add(l, nil, "NAT or a proxy hides some clients' addresses, so the rule allows "+scope)
	case l.peer.kind == kindWorld && len(r.addresses) > p.o.MaxAddresses:
		r.anywhere = true
		p.remarks.add(l, nil, fmt.Sprintf("there are more than %d addresses (--max-addresses), so the rule allows %s",
			p.o.MaxAddresses, scope))
	}
}
