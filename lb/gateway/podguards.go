package gateway

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/lb"
	"causeway/lb/routing"
	policymanifest "causeway/policy/manifest"
)

// This file closes the pods behind an authenticated Service port; see [routing.PodGuard].

// podGuardsOf has a guard, without direct clients, for each port of a Service.
var podGuardsOf = newView(func(s *corev1.Service) (guards []routing.PodGuard) {
	if s.Spec.Type == corev1.ServiceTypeExternalName {
		return nil
	}

	for _, p := range s.Spec.Ports {
		port := newServicePort(lb.Name{Namespace: s.Namespace, Name: s.Name}, p.Name, p.Port, p.Protocol, nil)
		g := routing.PodGuard{ServicePort: port.ref, Selector: s.Spec.Selector, Protocol: port.protocol}
		if p.TargetPort.Type == intstr.String {
			g.TargetName = p.TargetPort.StrVal
			g.Target = uint16(p.TargetPort.IntVal) // It is 0 on Kubernetes.
		} else {
			g.Target = uint16(cmp.Or(p.TargetPort.IntVal, p.Port))
		}
		guards = append(guards, g)
	}
	return guards
})

// maxDirectBytes limits a policy's directClients, of which each guard has a copy.
const maxDirectBytes = 4 << 10

func checkDirectClients(namespace string, items []json.RawMessage) error {
	if size := encodedSize(items); size > maxDirectBytes {
		return fmt.Errorf("directClients takes %d bytes, and the limit is %d", size, maxDirectBytes)
	}

	_, err := policymanifest.DirectClients("", namespace, items)
	return err
}

// guardPods sets the pod guards of a row. direct has the clients that the row's own policies list,
// and those of each Service's policies are added.
func (r *run) guardPods(row *routing.Route, direct []json.RawMessage) {
	row.PodGuards = nil
	for _, port := range row.AuthenticatedPorts() {
		guards, _ := podGuardsOf.get(r, port.Service.Namespace, port.Service.Name)
		for _, g := range guards {
			if g.ServicePort == port {
				g.Direct = slices.Concat(r.policiesFor(serviceID(port.Service), nil).directClients(port.Port), direct)
				row.PodGuards = append(row.PodGuards, g)
			}
		}
	}
}

// writeGuardedRow publishes a row that fits without its direct clients, and gives those up if it must.
func (r *run) writeGuardedRow(row *routing.Route) {
	if r.row(routing.Change{Route: row}) == nil {
		return
	}

	for i := range row.PodGuards {
		row.PodGuards[i].Direct = nil
	}
	_ = r.row(routing.Change{Route: row})
}

// directClients returns the clients that the policies of a section list.
func (s *policySet) directClients(section string) (all []json.RawMessage) {
	for _, p := range s.policies {
		if p.covers(section) {
			all = append(all, p.direct...)
		}
	}
	return all
}

// directClients returns the clients that a route's policies list, for whichever rule.
func (b *routeBuilder) directClients() []json.RawMessage {
	all := slices.Clone(b.direct)
	for _, p := range b.policies.policies {
		all = append(all, p.direct...)
	}
	return all
}

// lendsAuthentication reports whether the authentication of one of a route's parents would open the
// guarded pods behind another Service of that parent's namespace.
func (b *routeBuilder) lendsAuthentication(backend routing.ID) bool {
	authenticates := func(p attachedPolicy) bool {
		return slices.ContainsFunc(p.controls, func(f routing.Filter) bool { return f.Authenticates() })
	}

	return slices.ContainsFunc(b.attachments, func(a attachment) bool {
		if !a.inMesh() || a.ancestor.Namespace != backend.Namespace || a.ancestor.Name == backend.Name {
			return false
		}

		// A Service's policies cover its ServiceImport too.
		service := routing.ID{Kind: routing.KindService, Namespace: a.ancestor.Namespace, Name: a.ancestor.Name}
		policies := slices.Concat(attachedPolicies.all(b.run, a.ancestor, ""), attachedPolicies.all(b.run, service, ""))
		return slices.ContainsFunc(policies, authenticates)
	})
}

// guardsIn returns the guards that rows have for a Service. authenticates is whether any row asks who
// the client is, and complete whether each port of the Service that they restrict has a guard.
func guardsIn(rows []*routing.Route, service routing.ID) (guards []routing.PodGuard, authenticates, complete bool) {
	complete = true
	for _, row := range rows {
		authenticates = authenticates || len(row.AuthenticatedPorts()) > 0
		for _, port := range row.RestrictedPorts() {
			if serviceID(port.Service) != service {
				continue
			}

			before := len(guards)
			for _, g := range row.PodGuards {
				if g.ServicePort == port {
					guards = append(guards, g)
				}
			}
			complete = complete && len(guards) > before
		}
	}
	return guards, authenticates, complete && len(guards) > 0
}

// unconfirmed is true of every new guard for a moment, so it is no cause for an Event.
const unconfirmed = "some nodes have not confirmed that they close the pods' port to other clients: " +
	`if that lasts, see "clustermesh policy status"`

// unguarded says why clients may reach pods despite their guards, or returns "".
func (r *run) unguarded(guards []routing.PodGuard) string {
	for _, g := range guards {
		version := g.Version()
		if why, open := unguardedPods.one(r, unguardedID(version, ""), ""); open {
			return why
		}
		if r.cfg.HasNodes && r.object(confirmedID(version)) == nil {
			return unconfirmed
		}
	}
	return ""
}
