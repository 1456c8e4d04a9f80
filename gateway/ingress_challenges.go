package gateway

import (
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/routing"
)

// hostBalancers has the load balancers through which the Ingresses of a namespace,
// the ID's, serve a host, the part.
var hostBalancers = newTopic[routing.ID]("load balancers of hosts")

func (r *run) publishBalancerOf(ing *networkingv1.Ingress, accepted acceptedIngress) {
	hosts := slices.Concat(accepted.Hosts, accepted.TLSHosts)
	for _, settings := range accepted.Shared {
		for _, a := range settings.Aliases {
			hosts = append(hosts, a.Name)
		}
	}
	for _, host := range hosts {
		hostBalancers.publish(r, routing.ID{Namespace: ing.Namespace}, host, accepted.balancer)
	}
}

// challengeRows serves an ACME solver's paths on the other load balancers of their
// hosts. cert-manager's solver has only the class of the Ingress that it is for,
// and the host's DNS name may lead to that Ingress's dedicated load balancer.
func (r *run) challengeRows(ing *networkingv1.Ingress, accepted acceptedIngress) []routing.Change {
	// No object's name has a slash.
	route := &routing.Route{ID: idOf(ing), Created: ageOf(ing).created}
	route.ID.Name += "/challenge"
	seen := map[routing.ID]bool{accepted.balancer: true}
	for _, rule := range accepted.Challenges() {
		if rule.Host == "" {
			continue
		}
		route.Rules = append(route.Rules, rule)
		for _, other := range hostBalancers.all(r, routing.ID{Namespace: ing.Namespace}, rule.Host) {
			if seen[other] {
				continue
			}
			seen[other] = true
			listeners, _ := r.ingressListeners(other)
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
