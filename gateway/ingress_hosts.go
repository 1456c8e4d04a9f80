package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/gateway/internal/ingress"
	"causeway/internal/routing"
)

// reasonConflict is the reason of Events about a path that another Ingress serves.
const reasonConflict = "PathConflict"

// What the Ingresses of a load balancer, the ID, need to know of each other.
var (
	// hostUsers has the Ingresses that use a host, the part.
	hostUsers = newTopic[age]("users of hosts")
	// hostGuards has the unsupported access controls of a host, the part.
	hostGuards = newTopic[ingress.Guard]("access controls of hosts")
	// pathUsers has the Ingresses whose rules have a [claimOf], the part.
	pathUsers = newTopic[age]("users of paths")
)

// publishHosts tells the load balancer's other Ingresses of an Ingress's hosts.
func (r *run) publishHosts(ing *networkingv1.Ingress, accepted acceptedIngress) {
	for _, rule := range slices.Concat(accepted.Rules, accepted.Passthrough) {
		hostUsers.publish(r, accepted.balancer, rule.Host, ageOf(ing))
		if claim := claimOf(ing, rule); claim != "" {
			pathUsers.publish(r, accepted.balancer, claim, ageOf(ing))
		}
	}
	for host, guard := range accepted.Guards {
		hostGuards.publish(r, accepted.balancer, host, guard)
	}
}

// applyGuards closes the rules that another Ingress's access control covers.
func (r *run) applyGuards(ing *networkingv1.Ingress, accepted *acceptedIngress) {
	var warnings []ingress.Warning
	accepted.Result, warnings = accepted.Guarded(func(host string) []ingress.Guard {
		own := func(g ingress.Guard) bool { return g.Ingress == idOf(ing) }
		return slices.DeleteFunc(hostGuards.all(r, accepted.balancer, host), own)
	})
	for _, w := range warnings {
		r.warn(ing, w.Reason, "%s", w.Message)
	}
}

// claimOf returns a text that two rules share if age alone decides between them,
// or "" for a rule that the Ingress's author has not written.
func claimOf(ing *networkingv1.Ingress, rule routing.Rule) string {
	claim := rule.Host
	if rule.Canary != nil {
		claim += " canary in " + ing.Namespace
	}
	if rule.Default {
		return claim + " default"
	}
	if len(rule.Matches) == 0 {
		return ""
	}
	switch m := rule.Matches[0]; {
	case m.PathType == routing.Prefix, m.PathType == routing.RegexPrefix && m.Path == "/":
		return claim + " prefix " + strings.TrimSuffix(m.Path, "/")
	case m.PathType == routing.RegexPrefix:
		return claim + " prefix " + m.Path
	default:
		return claim + " " + string(m.PathType) + " " + m.Path
	}
}

// reportConflicts reports one Event for each Ingress that takes paths from ing.
func (r *run) reportConflicts(ing *networkingv1.Ingress, accepted acceptedIngress) {
	lost := map[routing.ID][]routing.Rule{}
	for _, rule := range accepted.Rules {
		claim := claimOf(ing, rule)
		// A default backend beside rules is meant for their hosts.
		if claim == "" || rule.Default && rule.Host == "" && len(ing.Spec.Rules) > 0 {
			continue
		}
		winner := slices.MinFunc(append(pathUsers.all(r, accepted.balancer, claim), ageOf(ing)), compareAsProxies)
		if winner.id != idOf(ing) {
			lost[winner.id] = append(lost[winner.id], rule)
		}
	}
	for _, winner := range slices.SortedFunc(maps.Keys(lost), compareIDs) {
		rules := lost[winner]
		what := "the default backend"
		if !rules[0].Default {
			what = fmt.Sprintf("path %.100q", rules[0].Matches[0].Path)
		}
		if what += " of " + cmp.Or(rules[0].Host, "any host"); len(rules) > 1 {
			what += fmt.Sprintf(" (and %d more)", len(rules)-1)
		}
		r.warn(ing, reasonConflict, "%s is served by %s, which is older or first by name. This Ingress's backend and "+
			"annotations, including its access controls, do not apply there: remove it from one of the two",
			what, winner)
	}
}

// compareAsProxies breaks ties by the text "NAMESPACE/NAME", as rule matching does.
func compareAsProxies(a, b age) int {
	if a.created != b.created {
		return cmp.Compare(a.created, b.created)
	}
	return cmp.Compare(a.id.Namespace+"/"+a.id.Name, b.id.Namespace+"/"+b.id.Name)
}
