package gateway

import (
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// A Service port is served either by one Envoy configuration or by its mesh routes,
// because Envoy's first match and Gateway API's precedence cannot be merged. The
// oldest object wins. If a loser has an access control or TLS to its backends, the port is closed.

// portClaim is an object's request for a Service port.
type portClaim struct {
	age age
	// guards is set if an Envoy configuration has an access control or TLS for the port,
	// and rejected if that cannot be enforced.
	guards, rejected bool
}

// portOwner is the decision on a port that an Envoy configuration claims.
type portOwner struct {
	// winner is the oldest claimant. If it is a route, all routes apply.
	winner routing.ID
	// closer is the Envoy configuration that closes the port, if one does.
	closer routing.ID
}

// These topics are keyed by [portID].
var (
	envoyClaims = newTopic[portClaim]("Envoy claims")
	routeClaims = newTopic[portClaim]("route claims")
	portOwners  = newTopic[portOwner]("port owners")
	// lostGuards has the routes that have lost a port, and have an access control.
	lostGuards = newTopic[routing.ID]("lost guards")
)

func portID(p routing.ServicePort) routing.ID {
	return routing.ID{Kind: "port " + p.Port, Namespace: p.Service.Namespace, Name: p.Service.Name}
}

func isEnvoy(id routing.ID) bool {
	return id.Kind == routing.KindEnvoyConfig || id.Kind == routing.KindClusterwideEnvoyConfig
}

func hasServiceParent(o Object) bool {
	spec := fieldsOf(o).spec
	return spec != nil && slices.ContainsFunc(spec.ParentRefs, func(ref gatewayv1.ParentReference) bool {
		return valueOr(ref.Kind, "") == routing.KindService
	})
}

// claimForRoute claims the ports in a route's own namespace. Another namespace's
// route must not be able to displace or close a Service's configuration.
func claimForRoute(r *run, id routing.ID) {
	o := r.object(id)
	for _, ref := range fieldsOf(o).spec.ParentRefs {
		to := refer(ref.Group, ref.Kind, ref.Namespace, ref.Name, gatewayIn(id.Namespace))
		a := attachment{ref: ref}
		if to.is("", routing.KindService) && to.Namespace == id.Namespace && a.toService(r, id, to.ID) == nil {
			for _, p := range a.parents {
				routeClaims.publish(r, portID(p.Service), "", portClaim{age: ageOf(o)})
			}
		}
	}
}

func assignPort(r *run, port routing.ID) {
	claims := append(envoyClaims.all(r, port, ""), routeClaims.all(r, port, "")...)
	slices.SortFunc(claims, func(a, b portClaim) int { return a.age.compare(b.age) })
	owner := portOwner{winner: claims[0].age.id}
	for i, c := range claims {
		if c.rejected || (c.guards && i > 0) {
			owner.closer = c.age.id
			break
		}
	}
	portOwners.publish(r, port, "", owner)
}

// envoyUse is what an Envoy configuration does with a port that it has claimed.
type envoyUse int

const (
	portLost envoyUse = iota
	portServed
	portClosed
)

// useOfPort also describes a conflict, as the rest of a sentence about the port.
func (r *run) useOfPort(id routing.ID, port routing.ServicePort) (use envoyUse, conflict string) {
	owner, _ := portOwners.one(r, portID(port), "")
	switch {
	case owner.closer == id && owner.winner == id:
		return portClosed, ""
	case owner.closer == id:
		return portClosed, fmt.Sprintf("is closed, because %s is older and this object's access control or TLS cannot be "+
			"enforced beside it: delete one of them", owner.winner)
	case owner.closer != routing.ID{}:
		return portLost, closedFor(owner.closer)
	case owner.winner != id:
		return portLost, servedBy(owner.winner)
	}
	if route, lost := lostGuards.one(r, portID(port), ""); lost {
		return portClosed, closedFor(route)
	}
	return portServed, ""
}

func closedFor(id routing.ID) string {
	return fmt.Sprintf("is closed, because %s also configures it and has an access control or TLS that cannot be enforced", id)
}

func servedBy(id routing.ID) string { return fmt.Sprintf("is configured by %s, which is older", id) }

// yieldToEnvoy takes from a route's attachments the ports that an Envoy
// configuration has. It runs once the route's rules are known.
func (b *routeBuilder) yieldToEnvoy(o Object) {
	for i := range b.attachments {
		a := &b.attachments[i]
		var conflict *problem
		a.parents = slices.DeleteFunc(a.parents, func(p routing.Parent) bool {
			// Another namespace's route applies, unless the port has an access control.
			if p.Service == (routing.ServicePort{}) || a.consumer {
				return false
			}
			why := b.conflictWithEnvoy(p)
			if why != "" {
				conflict = problemf(conflicted, "port %s of %s %s", p.Service.Port, a.ancestor, why)
				b.run.warn(o, conflict.reason, "%s", conflict.message)
			}
			return why != ""
		})
		if conflict != nil && len(a.parents) == 0 {
			a.rejected = conflict
		}
	}
}

// conflictWithEnvoy returns why a route does not apply to a port, or "".
func (b *routeBuilder) conflictWithEnvoy(p routing.Parent) string {
	owner, claimed := portOwners.one(b.run, portID(p.Service), "")
	switch {
	case !claimed:
		return ""
	case owner.closer != routing.ID{}:
		return closedFor(owner.closer)
	case !isEnvoy(owner.winner):
		return ""
	case b.row.Restricts(), b.row.Encrypts():
		lostGuards.publish(b.run, portID(p.Service), "", b.row.ID)
		return fmt.Sprintf("is closed, because %s is older and this route's access control or TLS cannot be enforced "+
			"beside it: delete one of them", owner.winner)
	}
	return servedBy(owner.winner)
}
