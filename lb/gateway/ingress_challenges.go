package gateway

import (
	"slices"

	"causeway/lb/routing"
)

// hostBalancers has the load balancers through which the Ingresses of a namespace,
// the ID's, serve a host, the part.
var hostBalancers = newTopic[routing.ID]("load balancers of hosts")

func (t *ingressTask) publishBalancer() {
	hosts := slices.Concat(t.accepted.Hosts, t.accepted.TLSHosts)
	for _, settings := range t.accepted.Shared {
		for _, a := range settings.Aliases {
			hosts = append(hosts, a.Name)
		}
	}
	for _, host := range hosts {
		hostBalancers.publish(t.run, routing.ID{Namespace: t.ing.Namespace}, host, t.accepted.balancer)
	}
}

// challengeRows serves an ACME solver's paths on the other load balancers of their
// hosts. cert-manager's solver has only the class of the Ingress that it is for,
// and the host's DNS name may lead to that Ingress's dedicated load balancer.
func (t *ingressTask) challengeRows() []routing.Change {
	// No object's name has a slash.
	route := &routing.Route{ID: idOf(t.ing), Created: ageOf(t.ing).created}
	route.ID.Name += "/challenge"
	seen := map[routing.ID]bool{t.accepted.balancer: true}
	for _, rule := range t.accepted.Challenges() {
		if rule.Host == "" {
			continue
		}
		route.Rules = append(route.Rules, rule)
		for _, other := range hostBalancers.all(t.run, routing.ID{Namespace: t.ing.Namespace}, rule.Host) {
			if seen[other] {
				continue
			}
			seen[other] = true
			listeners, _ := t.run.ingressListeners(other)
			for _, l := range listeners {
				key := routing.ListenerKey{Of: other, Name: l.Name}
				route.Parents = append(route.Parents, routing.Parent{Listener: key})
			}
		}
	}
	if len(route.Parents) == 0 {
		return nil
	}
	return []routing.Change{{Route: route}}
}
