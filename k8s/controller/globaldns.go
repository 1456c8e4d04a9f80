package controller

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/globaldns/declare"
	"causeway/lb/routing"
)

// dnsNames is the task that declares global DNS names. It runs after the task for
// gateways. Without zones, it only deletes earlier declarations.
type dnsNames struct {
	zones    []string
	server   routing.ID
	gateways *gateways // nil if disabled
	registry *declare.Registry
	// write queues operations in the term, and get returns a cached object.
	write func([]kvstore.Op)
	get   func(routing.ID) objects.Object

	services map[routing.ID]declare.Request
	problems map[routing.ID][]string
	started  bool
}

func (c *controller) newDNSNames(ctx context.Context, g *gateways, write func([]kvstore.Op)) (*dnsNames, error) {
	stored, err := c.store.List(ctx, globaldns.DeclarationsPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the global DNS declarations: %w", err)
	}
	return &dnsNames{
		zones: c.DNSZones, server: dnsServiceID(c.Holder.Namespace), gateways: g,
		registry: declare.NewRegistry(stored), write: write, get: c.api.Get,
		services: map[routing.ID]declare.Request{}, problems: map[routing.ID][]string{},
	}, nil
}

func dnsServiceID(namespace string) routing.ID {
	return routing.ID{Kind: routing.KindService, Namespace: namespace, Name: watch.GlobalDNSService}
}

func (n *dnsNames) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	stale := !n.started || (n.gateways != nil && n.gateways.namesChanged)
	warn := false
	n.started = true
	for id, o := range changed {
		if id.Kind != routing.KindService {
			continue
		}
		s, _ := o.(*corev1.Service)
		request, problems := n.requestOf(s)
		before, had := n.services[id]
		delete(n.services, id)
		delete(n.problems, id)
		if request != nil {
			n.services[id] = *request
		}
		if len(problems) > 0 {
			n.problems[id] = problems
			warn = true
		}
		stale = stale || had != (request != nil) || (had && !reflect.DeepEqual(before, *request))
	}
	var ops []kvstore.Op
	if stale {
		all := slices.Collect(maps.Values(n.services))
		if n.gateways != nil {
			all = append(all, n.gateways.translator.NameRequests()...)
		}
		ops = n.registry.Update(all)
	}
	return nil, func(w *objects.Writer) {
		n.write(ops)
		if stale || warn {
			n.warn(w)
		}
	}
}

func (n *dnsNames) warn(w *objects.Writer) {
	for _, all := range []map[routing.ID][]string{n.problems, n.registry.Warnings()} {
		for id, messages := range all {
			for _, message := range messages {
				if o := n.get(id); o != nil {
					w.Warn(o, declare.Reason, message)
				}
			}
		}
	}
}

// requestOf returns a Service's request, if it has one. s may be nil.
func (n *dnsNames) requestOf(s *corev1.Service) (*declare.Request, []string) {
	switch {
	case s == nil || generated(s): // It has its Gateway's infrastructure annotations.
		return nil, nil
	case objects.IDOf(s) == n.server && len(n.zones) > 0:
		d := globaldns.Declaration{ID: globaldns.NameServerID, Endpoint: endpointOf(s)}
		return &declare.Request{Declaration: d, Source: n.server}, nil
	}
	settings := declare.Parse(s.Annotations)
	id := objects.IDOf(s)
	problems := settings.Problems
	switch {
	case !settings.Enabled:
		return nil, problems
	case len(n.zones) == 0:
		return nil, append(problems, declare.Disabled)
	case s.Spec.Type != corev1.ServiceTypeLoadBalancer:
		return nil, append(problems, "no name is published, because the Service's type is not LoadBalancer")
	case len(settings.Hosts) == 0:
		return nil, append(problems, declare.Nameless)
	}
	request, more := settings.Request(declare.Request{
		Source: id,
		ID:     declare.IDOf(id, id), Created: s.CreationTimestamp.UTC(), Endpoint: endpointOf(s),
	}, declare.Hosts{"": {Services: []lb.Name{{Namespace: s.Namespace, Name: s.Name}}}}, n.zones)
	return &request, append(problems, more...)
}

// endpointOf returns the addresses of a Service's load balancer.
func endpointOf(s *corev1.Service) globaldns.Endpoint {
	var addresses []netip.Addr
	var hostnames []string
	for _, in := range s.Status.LoadBalancer.Ingress {
		if ip, err := netip.ParseAddr(in.IP); err == nil {
			addresses = append(addresses, ip.Unmap())
		}
		hostnames = append(hostnames, in.Hostname)
	}
	var port uint16
	for _, p := range s.Spec.Ports {
		if port == 0 && (p.Protocol == "" || p.Protocol == corev1.ProtocolTCP) {
			port = uint16(p.Port)
		}
	}
	return declare.Endpoint(addresses, hostnames, port)
}

// dnsEndpoints is the task that points the name servers' Service at the nodes. A
// selector would drop a node while its agent restarts, although its server runs.
type dnsEndpoints struct {
	id      routing.ID
	service *corev1.Service
	targets *targets
	written []*discoveryv1.EndpointSlice
	at      time.Time // of the last write
}

func newDNSEndpoints(namespace string) *dnsEndpoints {
	return &dnsEndpoints{id: dnsServiceID(namespace), targets: newTargets()}
}

func (d *dnsEndpoints) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	all := d.derive(changed, time.Now())
	service := d.service
	return nil, func(w *objects.Writer) {
		for _, slice := range all {
			w.ApplySlice(service, slice)
		}
	}
}

// derive returns the slices that must be written.
func (d *dnsEndpoints) derive(changed map[routing.ID]objects.Object, now time.Time) (all []*discoveryv1.EndpointSlice) {
	// Slices are not watched, so one that was edited or deleted is restored late.
	due := now.Sub(d.at) > reminderInterval/2
	stale := d.targets.update(changed, now) || due
	if o, ok := changed[d.id]; ok {
		d.service, _ = o.(*corev1.Service)
		stale = true
	}
	if !stale || d.service == nil {
		return nil
	}
	nodes := spread(withoutExcluded(d.targets.all()), maxGatewayTargets)
	for _, family := range families(d.service) {
		name := d.service.Name + "-" + strings.ToLower(string(family))
		slice := newSlice(d.service, name, "global-dns.causeway.io", family)
		for _, n := range nodes {
			n.addTo(slice)
		}
		all = append(all, slice)
	}
	if !due && reflect.DeepEqual(all, d.written) {
		return nil
	}
	d.written = all
	d.at = now
	return all
}
