package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// aged is a value with the age of the Ingress that has published it.
type aged[V any] struct {
	age   age
	value V
}

// oldestFirst returns a topic's values by the age of their Ingresses.
func oldestFirst[V any](r *run, t *topic[aged[V]], id routing.ID, part string) (values []V) {
	all := t.all(r, id, part)
	slices.SortFunc(all, func(a, b aged[V]) int { return compareAsProxies(a.age, b.age) })
	for _, a := range all {
		values = append(values, a.value)
	}
	return values
}

// What the Ingresses of a load balancer, the ID, need to know of each other.
var (
	// hostUsers has the Ingresses that use a host, the part.
	hostUsers = newTopic[age]("users of hosts")
	// hostSettings has what Ingresses ask of all rules of a host, the part.
	hostSettings = newTopic[aged[ingress.HostSettings]]("settings of hosts")
	// ruleHosts has a value for each Ingress with rules for a host, and aliasClaims
	// for each that wants it as an alias.
	ruleHosts   = newTopic[struct{}]("hosts of rules")
	aliasClaims = newTopic[aged[ingress.Alias]]("aliases")
	// regexHosts has a value for each Ingress with expressions for "NAMESPACE HOST".
	regexHosts = newTopic[struct{}]("hosts with expressions")
	// pathUsers has the Ingresses whose rules have a [claimOf], the part.
	pathUsers = newTopic[age]("users of paths")
)

// publishHosts tells the load balancer's other Ingresses of an Ingress's hosts.
func (t *ingressTask) publishHosts() {
	for _, rule := range slices.Concat(t.accepted.Rules, t.accepted.Passthrough) {
		hostUsers.publish(t.run, t.accepted.balancer, rule.Host, ageOf(t.ing))
		if claim := claimOf(t.ing, rule); claim != "" {
			pathUsers.publish(t.run, t.accepted.balancer, claim, ageOf(t.ing))
		}
	}
	for _, host := range t.accepted.Hosts {
		ruleHosts.publish(t.run, t.accepted.balancer, host, struct{}{})
	}
	for _, host := range t.accepted.RegexHosts {
		regexHosts.publish(t.run, t.accepted.balancer, t.ing.Namespace+" "+host, struct{}{})
	}
	for host, settings := range t.accepted.Shared {
		hostSettings.publish(t.run, t.accepted.balancer, host, aged[ingress.HostSettings]{ageOf(t.ing), settings})
		for _, a := range settings.Aliases {
			aliasClaims.publish(t.run, t.accepted.balancer, a.Name, aged[ingress.Alias]{ageOf(t.ing), a})
		}
	}
	t.publishBalancer()
}

// neighbors implements [ingress.Neighbors] for an Ingress in a namespace.
type neighbors struct {
	run       *run
	balancer  routing.ID
	namespace string
}

func (n neighbors) Settings(host string) []ingress.HostSettings {
	return oldestFirst(n.run, hostSettings, n.balancer, host)
}

func (n neighbors) Alias(name string) (ingress.Alias, bool) {
	claims := oldestFirst(n.run, aliasClaims, n.balancer, name)
	if len(claims) == 0 || ruleHosts.count(n.run, n.balancer, name) > 0 {
		return ingress.Alias{}, false
	}
	return claims[0], true
}

func (n neighbors) HasRoot(host string) bool {
	return pathUsers.count(n.run, n.balancer, host+" prefix ") > 0
}

func (n neighbors) HasDefault(host string) bool {
	return pathUsers.count(n.run, n.balancer, host+" default") > 0
}

func (n neighbors) UsesRegex(host string) bool {
	return regexHosts.count(n.run, n.balancer, n.namespace+" "+host) > 0
}

// applyHosts applies what any Ingress asks of all rules of a host.
func (t *ingressTask) applyHosts() {
	var warnings []ingress.Warning
	t.accepted.Result, warnings = t.accepted.Merged(neighbors{t.run, t.accepted.balancer, t.ing.Namespace})
	for _, w := range warnings {
		t.run.warn(t.ing, w.Reason, "%s", w.Message)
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
	if len(rule.Matches) == 0 || rule.Name == ingress.LocationRule {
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
func (t *ingressTask) reportConflicts() {
	lost := map[routing.ID][]routing.Rule{}
	for _, rule := range t.accepted.Rules {
		claim := claimOf(t.ing, rule)
		// A default backend beside rules is meant for their hosts.
		if claim == "" || (rule.Default && rule.Host == "" && len(t.ing.Spec.Rules) > 0) {
			continue
		}
		users := pathUsers.all(t.run, t.accepted.balancer, claim)
		winner := slices.MinFunc(append(users, ageOf(t.ing)), compareAsProxies)
		if winner.id != idOf(t.ing) {
			lost[winner.id] = append(lost[winner.id], rule)
		}
	}
	for _, winner := range slices.SortedFunc(maps.Keys(lost), compareIDs) {
		rules := lost[winner]
		what := "the default backend"
		if !rules[0].Default {
			what = fmt.Sprintf("path %.100q", rules[0].Matches[0].Path)
		}
		what += " of " + cmp.Or(rules[0].Host, "any host")
		if len(rules) > 1 {
			what += fmt.Sprintf(" (and %d more)", len(rules)-1)
		}
		t.run.warn(t.ing, ingress.ReasonConflict, "%s is served by %s, which is older or first by name. This Ingress's "+
			"backend and annotations, including its access controls, do not apply there: remove it from one of the two",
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
