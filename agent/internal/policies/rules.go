package policies

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"causeway/observe/api"
	"causeway/policy"
)

func (p *Policies) getRules(r *http.Request) (any, error) {
	now, err := p.current(r.Context())
	if err != nil {
		return nil, err
	}
	q := r.URL.Query()
	ref := policy.Ref{
		Cluster: cmp.Or(q.Get("cluster"), p.cfg.Node.Cluster), Kind: q.Get("kind"), Namespace: q.Get("namespace"),
		Name: q.Get("name"),
	}
	e := now.entries[ref.Key()]
	if isolation := now.mode.Isolation(p.cfg.Node.Cluster); isolation != nil && isolation.Ref == ref {
		e = &entry{parsed: isolation} // Flows name it.
	}
	if i := slices.IndexFunc(now.policies, func(p *policy.Policy) bool { return p.IsGuard() && p.Ref == ref }); i >= 0 {
		e = &entry{parsed: now.policies[i]} // And these.
	}
	if e == nil {
		return nil, api.Missing("cluster %s has no policy %.300q; clustermesh policy status lists its policies",
			p.cfg.Node.Cluster, ref.Key())
	}
	return describeEntry(ref, e), nil
}

// AllRules describes the policies that the node enforces now, without waiting
// for etcd. Like the API, it omits the values of HTTP headers.
func (p *Policies) AllRules() []api.PolicyRules {
	all := []api.PolicyRules{}
	entries := p.applied.Load().entries
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		all = append(all, describeEntry(entries[key].document.Ref, entries[key]))
	}
	return all
}

func describeEntry(ref policy.Ref, e *entry) api.PolicyRules {
	rules := api.PolicyRules{
		Ref: ref, Audit: e.audited(), Ignored: e.ignored, Offered: e.parsed == nil, Specs: []api.PolicySpec{},
	}
	if e.parseErr != nil {
		rules.Refused = e.parseErr.Error()
	}
	if e.parsed != nil {
		for _, spec := range e.parsed.Specs {
			rules.Specs = append(rules.Specs, describeSpec(spec))
		}
	}
	return rules
}

func describeSpec(spec policy.Spec) api.PolicySpec {
	out := api.PolicySpec{Subject: selection("pods", spec.Subject)}
	if spec.Gateways {
		out.Subject = "gateways, and " + out.Subject
	}
	if spec.Gateways && spec.Subject.String() == "!"+policy.ClusterLabel { // No pod lacks that label.
		out.Subject = "gateways"
	}
	if spec.Nodes != nil {
		out.Subject = selection("nodes", spec.Nodes.Select)
	}
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		if spec.Isolates[d] {
			out.DefaultDeny = append(out.DefaultDeny, d.String())
		}
	}
	for _, r := range spec.Rules {
		rule := api.PolicyRule{
			Name: r.Name, Direction: r.Direction.String(), Action: actionNames[r.Action],
			Authenticated: r.Authenticated,
		}
		for _, peer := range r.Peers {
			rule.Peers = append(rule.Peers, describePeer(peer))
		}
		for _, port := range r.Ports {
			rule.Ports = append(rule.Ports, port.String())
		}
		if r.L7 != nil {
			rule.L7 = describeL7(r.L7)
		}
		out.Rules = append(out.Rules, rule)
	}
	for _, g := range spec.Guards {
		rule := api.PolicyRule{
			Name: "directClients", Direction: policy.Ingress.String(), Action: actionNames[policy.Allow],
			Peers: []string{"proxies that have authenticated the client"}, Ports: []string{g.Port.String()},
		}
		for _, peer := range g.Direct {
			rule.Peers = append(rule.Peers, describePeer(peer))
		}
		out.Rules = append(out.Rules, rule)
	}
	return out
}

// describeL7 lists a rule's alternatives without Go's brackets.
func describeL7(l *policy.L7) string {
	if l.Inspection != nil || len(l.HTTP) == 0 {
		return l.String()
	}
	var requests []string
	for _, h := range l.HTTP {
		text := strings.TrimSuffix(strings.TrimPrefix(h.String(), "{"), "}")
		requests = append(requests, cmp.Or(text, "any"))
	}
	return "HTTP requests: " + strings.Join(requests, ", or ")
}

var actionNames = map[policy.Action]string{policy.Allow: "allow", policy.Deny: "deny", policy.Pass: "pass"}

// describePeer also handles references, which Peer.String expects to be resolved.
func describePeer(peer policy.Peer) string {
	switch {
	case peer.Of != nil:
		return selection(peer.Of.Kind+"s", peer.Of.Select)
	case peer.Kind == policy.Pod:
		return selection("pods", peer.Pods)
	}
	return peer.String()
}

func selection(objects string, s policy.Selector) string {
	if len(s) == 0 {
		return "all " + objects
	}
	return objects + " with " + s.String()
}
