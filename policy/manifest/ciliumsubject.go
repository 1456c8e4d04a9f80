package manifest

import (
	"encoding/json"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// ciliumSubject returns the pods that an endpointSelector applies to, and whether it applies
// to gateways.
func (r *ciliumReader) ciliumSubject(at string, text labelSelector) (pods policy.Selector, gateways bool) {
	s := r.selector(at, text)
	gateways = r.namespace == "" && s.Matches(gatewayLabel)
	return r.subjectPods(at, text, s), gateways
}

// gatewayLabel returns the only label of Cilium's ingress endpoint. So {} selects that endpoint,
// and so does a selector that only excludes. A key without a source matches every source.
func gatewayLabel(key string) (value string, ok bool) {
	return "", key == "reserved:ingress" || key == "any:ingress" || key == "ingress"
}

func (r *ciliumReader) subjectPods(at string, text labelSelector, s policy.Selector) policy.Selector {
	for _, q := range s {
		name, reserved := strings.CutPrefix(q.Key, "reserved:")
		if peers, known := entities[name]; reserved && known && !q.Not {
			if name == string(policy.Gateway) && r.namespace != "" {
				r.warn(at, "%s selects gateways only in a %s", q.Key, policy.KindCiliumClusterwide)
			} else if name != string(policy.Gateway) && peers != nil {
				r.warn(at, "%s selects no pod; use nodeSelector for nodes", q.Key)
			}
			return matchNone()
		}
	}
	return r.inOwnNamespace(slices.DeleteFunc(r.withoutSources(at, s), func(q policy.Requirement) bool {
		if r.namespace == "" || q.Key != identity.NamespaceLabel || q.Not || len(q.Values) == 0 || slices.Contains(q.Values, r.namespace) {
			return false
		}
		// Cilium overwrites the namespace in matchLabels, but not in matchExpressions.
		if hasMatchLabel(text, q.Key) {
			r.warn(at, "namespace %.80q is ignored: the policy applies to its own namespace, %s", q.Values[0], r.namespace)
			return true
		}
		r.warn(at, "it selects no pod: the policy applies only to its own namespace, %s", r.namespace)
		return false
	}))
}

func hasMatchLabel(text labelSelector, key string) bool {
	var s struct{ MatchLabels map[string]any }
	_ = json.Unmarshal(text, &s) // The errors have been reported.
	return s.MatchLabels[key] != nil || s.MatchLabels["k8s:"+key] != nil || s.MatchLabels["any:"+key] != nil
}

// defaultDeny returns the directions in which a spec isolates its subject.
func (r *ciliumReader) defaultDeny(at string, s ciliumSpec) (isolates [2]bool) {
	var enable struct {
		Ingress *bool `json:"ingress"`
		Egress  *bool `json:"egress"`
	}
	if given(s.EnableDefaultDeny) && r.decode(at+".enableDefaultDeny", s.EnableDefaultDeny, &enable) == unreadable {
		if !given(s.NodeSelector) {
			return [2]bool{true, true}
		}
		enable.Ingress = nil
		enable.Egress = nil
	}
	hasRules := [2]bool{policy.Ingress: len(s.Ingress)+len(s.IngressDeny) > 0, policy.Egress: len(s.Egress)+len(s.EgressDeny) > 0}
	isolates = hasRules
	if hasRules == [2]bool{} {
		r.reject(at, "it has no rule; for default deny write ingress: [{}] or egress: [{}]")
		if given(s.EndpointSelector) {
			// An empty list names the direction. With none, it may be either.
			in := s.Ingress != nil || enable.Ingress != nil
			out := s.Egress != nil || enable.Egress != nil
			isolates = [2]bool{policy.Ingress: in || !out, policy.Egress: out || !in}
		}
	}
	for d, enabled := range [2]*bool{policy.Ingress: enable.Ingress, policy.Egress: enable.Egress} {
		if enabled == nil {
			continue
		}
		isolates[d] = *enabled
		if *enabled && !hasRules[d] {
			r.warnOfDifference(policy.DeniesMore, at+".enableDefaultDeny",
				"%[1]s is denied by default, while Cilium ignores this setting without an %[1]s rule; add %[1]s: [{}] to confirm it", policy.Direction(d))
		}
	}
	return isolates
}
