package controller

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/k8s/controller/internal/dnswatch"
	"causeway/k8s/objects"
	"causeway/lb"
	"causeway/lb/routing"
)

const (
	// annotationExternalHost names the server behind a Service. On a slice, it is the
	// name that the addresses belong to.
	annotationExternalHost = "causeway.io/external-host"
	reasonExternalHost     = "ExternalHost"
	// maxHostAddresses is per family. Each address needs two forwarders.
	maxHostAddresses = 16
)

// externalHosts is the task that points Services at the addresses of DNS names.
type externalHosts struct {
	allowed []netip.Prefix
	follow  func(map[dnswatch.Question]bool)
	stateOf func(dnswatch.Question) dnswatch.State

	// services are those that have the annotation, or need advice about it.
	services map[routing.ID]*corev1.Service
	slices   map[routing.ID]*discoveryv1.EndpointSlice
	// wanted has the slices of the previous update, whose writes may be pending.
	wanted map[routing.ID]*discoveryv1.EndpointSlice
	own    ownAddresses
	// stale requests an update although no object has changed: for a new answer, or to
	// repeat the Events.
	stale bool
}

func newExternalHosts(ctx context.Context, allowed []netip.Prefix, dns *dnswatch.Watcher) *externalHosts {
	return &externalHosts{
		allowed: allowed, follow: func(q map[dnswatch.Question]bool) { dns.Follow(ctx, q) }, stateOf: dns.State,
		services: map[routing.ID]*corev1.Service{}, slices: map[routing.ID]*discoveryv1.EndpointSlice{},
	}
}

// hostWrites are the result of one update.
type hostWrites struct {
	apply    map[*discoveryv1.EndpointSlice]*corev1.Service
	remove   []routing.ID
	warnings map[*corev1.Service][]string
}

func (e *externalHosts) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	if relevant := e.note(changed); !relevant && !e.stale {
		return nil, func(*objects.Writer) {}
	}

	e.stale = false
	writes := e.derive()

	return nil, func(w *objects.Writer) {
		for slice, service := range writes.apply {
			w.ApplySlice(service, slice)
		}
		for _, id := range writes.remove {
			w.DeleteSlice(id)
		}
		for service, messages := range writes.warnings {
			for _, message := range messages {
				w.Warn(service, reasonExternalHost, message)
			}
		}
	}
}

// note records changed objects, and reports whether any of them matters.
func (e *externalHosts) note(changed map[routing.ID]objects.Object) (relevant bool) {
	for id, o := range changed {
		moved := e.own.update(id, o)
		relevant = relevant || moved || e.services[id] != nil || id.Kind == objects.KindEndpointSlice
		delete(e.services, id)
		delete(e.slices, id)

		switch o := o.(type) {
		case *discoveryv1.EndpointSlice:
			e.slices[id] = o
		case *corev1.Service:
			if _, annotated := o.Annotations[annotationExternalHost]; annotated || isGlobalAlias(o) {
				e.services[id] = o
				relevant = true
			}
		}
	}

	return relevant
}

func (e *externalHosts) derive() hostWrites {
	writes := hostWrites{apply: map[*discoveryv1.EndpointSlice]*corev1.Service{}, warnings: map[*corev1.Service][]string{}}
	wanted := map[routing.ID]*discoveryv1.EndpointSlice{}
	questions := map[dnswatch.Question]bool{}

	for _, service := range e.services {
		host, problem := e.hostOf(service)
		if problem != "" {
			writes.warnings[service] = []string{problem}
			continue
		}

		resolves := false
		for _, family := range families(service) {
			q := dnswatch.Question{Name: host, IPv6: family == discoveryv1.AddressTypeIPv6}
			state := e.stateOf(q)
			questions[q] = true
			resolves = resolves || !state.Known || len(state.Addresses) > 0

			slice, problems := e.sliceOf(service, host, family, state)
			writes.warnings[service] = append(writes.warnings[service], problems...)
			if len(slice.Endpoints) == 0 {
				continue
			}

			// A pending write of an older answer must be replaced, even if the cache agrees.
			id := objects.IDOf(slice)
			wanted[id] = slice
			if !sameHostSlice(e.slices[id], slice) || (e.wanted[id] != nil && !sameHostSlice(e.wanted[id], slice)) {
				writes.apply[slice] = service
			}
		}

		if !resolves {
			writes.warnings[service] = append(writes.warnings[service], fmt.Sprintf(
				"The Service has no backend, because %s has no address in its IP families: check the DNS record", host))
		}
	}

	for _, before := range []map[routing.ID]*discoveryv1.EndpointSlice{e.slices, e.wanted} {
		for id := range before {
			if wanted[id] == nil {
				writes.remove = append(writes.remove, id)
			}
		}
	}

	e.wanted = wanted
	e.follow(questions)

	return writes
}

// isGlobalAlias reports whether a user expects an ExternalName Service to be shared.
func isGlobalAlias(s *corev1.Service) bool {
	global := cmp.Or(s.Annotations[lb.AnnotationGlobal], s.Annotations["io.cilium/global-service"])
	return s.Spec.Type == corev1.ServiceTypeExternalName && strings.EqualFold(global, "true")
}

// hostOf returns the name to resolve, or why there is none.
func (e *externalHosts) hostOf(s *corev1.Service) (host, problem string) {
	text := s.Annotations[annotationExternalHost]
	host = strings.ToLower(strings.TrimSuffix(strings.TrimSpace(text), "."))
	_, notAnIP := netip.ParseAddr(host)

	switch {
	case s.Spec.Type == corev1.ServiceTypeExternalName:
		return "", fmt.Sprintf("An ExternalName Service is not shared, because it has no backends: use the type "+
			"ClusterIP without a selector, and the annotation %s: %s", annotationExternalHost, s.Spec.ExternalName)
	case len(s.Spec.Selector) > 0:
		problem = "the Service has a selector: remove one of them"
	case notAnIP == nil:
		problem = "its value is an IP: list that in an EndpointSlice instead"
	case len(validation.IsDNS1123Subdomain(host)) > 0:
		problem = fmt.Sprintf("%.260q is not a DNS name: write one such as db.example.com, without a port", text)
	case len(e.allowed) == 0:
		problem = "no CIDR is allowed for external backends: " + allowCIDRs
	default:
		return host, ""
	}

	return "", annotationExternalHost + " is ignored, because " + problem
}

const allowCIDRs = "an administrator can allow the server's with the install option --external-backend-cidrs, " +
	"which is the Helm value externalBackendCIDRs"

// sliceOf returns the slice of one family, which may have no endpoints.
func (e *externalHosts) sliceOf(
	s *corev1.Service, host string, family discoveryv1.AddressType, state dnswatch.State,
) (_ *discoveryv1.EndpointSlice, problems []string) {
	slice := newSlice(s, s.Name+"-external-host-"+strings.ToLower(string(family)), objects.HostSliceManager, family)
	slice.Annotations = map[string]string{annotationExternalHost: host}

	// With split-horizon DNS, a fallback server has only addresses that are of no use.
	isAllowed := func(ip netip.Addr) bool { return e.forbids(ip) == "" }
	otherHorizon := state.Fallback && !slices.ContainsFunc(state.Addresses, isAllowed)

	addresses := state.Addresses
	if stored := e.slices[objects.IDOf(slice)]; stored != nil && (!state.Known || otherHorizon) {
		addresses = storedAnswer(stored, host)
	}
	if otherHorizon {
		problems = append(problems, fmt.Sprintf("The first name server does not answer for %s, and the next one gives "+
			"no allowed address, so the Service keeps the addresses that it had: check the first name server", host))
	}

	for _, ip := range addresses {
		// Local clients use the slice directly, so the forwarders' checks come too late.
		if reason := e.forbids(ip); reason != "" {
			problems = append(problems, fmt.Sprintf("An address of %s is not used: %s", host, reason))
			continue
		}

		if len(slice.Endpoints) == maxHostAddresses {
			problems = append(problems, fmt.Sprintf("Only the lowest %d addresses of %s are used", maxHostAddresses, host))
			break
		}

		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
			Addresses: []string{ip.String()}, Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
		})
	}

	if state.Problem != "" {
		problems = append(problems, fmt.Sprintf("Lookups of %s have failed since %s, so the Service keeps the "+
			"addresses that it had then: %s", host, state.Failing.UTC().Format(time.RFC3339), state.Problem))
	}
	if state.Rotates {
		problems = append(problems, fmt.Sprintf("The addresses of %s change often, and each change ends peers' "+
			"connections: list stable IPs in an EndpointSlice instead", host))
	}

	return slice, problems
}

// storedAnswer returns the addresses that were last written for host.
func storedAnswer(stored *discoveryv1.EndpointSlice, host string) (addresses []netip.Addr) {
	if stored.Annotations[annotationExternalHost] != host {
		return nil
	}

	for _, endpoint := range stored.Endpoints {
		if ip, err := netip.ParseAddr(endpoint.Addresses[0]); err == nil { // The API requires an address.
			addresses = append(addresses, ip)
		}
	}

	return addresses
}

// forbids returns why an address must not be a backend, or "".
func (e *externalHosts) forbids(ip netip.Addr) string {
	if err := lb.CheckExternalAddress(ip); err != nil {
		return err.Error()
	}

	switch {
	case !slices.ContainsFunc(e.allowed, func(cidr netip.Prefix) bool { return cidr.Contains(ip) }):
		return fmt.Sprintf("%s is outside the allowed CIDRs: %s", ip, allowCIDRs)
	case e.own.count[ip] > 0:
		return fmt.Sprintf("%s belongs to a node or a Service of this cluster", ip)
	default:
		return ""
	}
}

func sameHostSlice(has, want *discoveryv1.EndpointSlice) bool {
	return has != nil && reflect.DeepEqual(has.Endpoints, want.Endpoints) && reflect.DeepEqual(has.Ports, want.Ports) &&
		reflect.DeepEqual(has.OwnerReferences, want.OwnerReferences) &&
		has.Labels[discoveryv1.LabelServiceName] == want.Labels[discoveryv1.LabelServiceName] &&
		has.Annotations[annotationExternalHost] == want.Annotations[annotationExternalHost]
}
