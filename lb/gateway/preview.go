package gateway

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb"
	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// This file is for callers that translate objects only to report the outcome.

// Missing returns the Services, ServiceImports, Secrets and ConfigMaps that each
// object referred to at the last Flush, and that do not exist.
func (t *Translator) Missing() map[routing.ID][]routing.ID {
	all := map[routing.ID][]routing.ID{}
	for _, task := range t.tasks {
		for _, c := range task.reads {
			referred := c.key.of == any(services) || c.key.of == any(serviceImports) || c.isContent()
			if referred && t.objects[c.key.id] == nil {
				all[task.id] = append(all[task.id], c.key.id)
			}
		}
	}
	for id, missing := range all {
		slices.SortFunc(missing, compareIDs)
		all[id] = slices.Compact(missing)
	}
	return all
}

// FailsRequests reports whether an Ingress's Event means that some of its requests
// do not reach their backend.
func (e Event) FailsRequests() bool {
	failing := []string{ingress.ReasonClosed, ingress.ReasonRule, ingress.ReasonBackend, reasonNotServed, reasonClosed}
	return slices.Contains(failing, e.Reason)
}

// IgnoredByNginx reports whether an Event is about an annotation that has no effect
// in ingress-nginx either: an unknown one with its prefix, or another controller's.
func (e Event) IgnoredByNginx() (unknown, foreign bool) {
	ignored := e.Reason == ingress.ReasonUnsupported
	return ignored && strings.HasSuffix(e.Message, ingress.UnknownToNginx),
		ignored && strings.HasSuffix(e.Message, ingress.OfAnotherController)
}

// AllowGateways is the advice for a backend whose network policies deny gateways.
const AllowGateways = "Allow the peer namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}, " +
	"or fromEntities: [ingress] in Cilium's kinds"

// AllowBackends is the advice for a gateway whose own network policies deny a backend.
const AllowBackends = "Allow toEntities: [cluster] in a CiliumClusterwideNetworkPolicy that selects reserved:ingress"

// Reference is an object's use of one in another namespace.
type Reference struct {
	From, To routing.ID
	ToGroup  string
}

var ungranted = newTopic[Reference]("references without a grant")

// Ungranted returns the references that lacked a ReferenceGrant at the last Flush,
// in any order.
func (t *Translator) Ungranted() (all []Reference) {
	for k, c := range t.cells {
		if k.of == any(ungranted) && len(c.values) > 0 {
			all = append(all, c.first().(Reference))
		}
	}
	return all
}

// LostTargets describes a RoutePolicy's invalid targets and missing Ingresses, and
// reports whether it has an access control.
func (t *Translator) LostTargets(id routing.ID) (problems []string, restricts bool) {
	p, _ := t.cells[key{of: resolvedPolicies, id: id}].first().(resolvedPolicy)
	for _, target := range p.targets {
		switch {
		case t.objects[target.id] != nil:
		case target.rejected != nil:
			problems = append(problems, target.rejected.message)
		case target.id.Kind == routing.KindIngress:
			problems = append(problems, target.id.String()+" was not found")
		}
	}
	return problems, p.restricts()
}

// Restriction is a Service port with an access control.
type Restriction struct {
	// Service is the name of the Service or ServiceImport.
	Service lb.Name
	Port    string
	// By lists the objects with the control.
	By []routing.ID
	// GuardsPods is set if the port's pods are closed to other clients too.
	GuardsPods bool
}

// Restrictions returns the ports that were restricted at the last Flush.
func (t *Translator) Restrictions() (all []Restriction) {
	for _, row := range t.written {
		if row.Route == nil {
			continue
		}
		id := objectOf(row.Route.ID)
		for _, port := range row.Route.RestrictedPorts() {
			r := Restriction{Service: port.Service, Port: port.Port, By: []routing.ID{id}, GuardsPods: len(row.Route.PodGuards) > 0}
			if row.Route.OnlyFilters() {
				r.By = t.restrictingPolicies(id)
			}
			for _, name := range []lb.Name{port.Service, lb.DerivedName(port.Service)} {
				if s, ok := t.objects[serviceID(name)].(*corev1.Service); ok {
					r.Service.Name = cmp.Or(s.Annotations[lb.AnnotationImport], r.Service.Name)
				}
			}
			all = append(all, r)
		}
	}
	return all
}

func (t *Translator) restrictingPolicies(target routing.ID) (ids []routing.ID) {
	if c := t.cells[key{of: attachedPolicies, id: target}]; c != nil {
		for _, value := range c.values {
			if p := value.(attachedPolicy); p.restricts() {
				ids = append(ids, p.age.id)
			}
		}
	}
	return ids
}
