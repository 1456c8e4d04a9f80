package gateway

import (
	"maps"
	"net/http"
	"slices"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/lb/globaldns"
	"causeway/lb/globaldns/declare"
	"causeway/lb/routing"
)

// nameRequests has each task's requests for global DNS names, under the zero ID.
var nameRequests = newTopic[[]declare.Request]("requests for global DNS names")

// globalDNSJobs report on annotated objects. Routes and Ingresses request their
// names when their rows are published.
func globalDNSJobs() []job {
	annotated := func(o Object) bool { return declare.Annotated(dnsAnnotations(o)) }
	return []job{
		{stage: stageStatuses, kind: routing.KindGateway, only: annotated, do: requestGatewayNames},
		{stage: stageStatuses, kind: routing.KindIngress, only: annotated, do: checkIngressNames},
	}
}

// NameRequests returns all requests for global DNS names as of the last Flush.
// [Changes.NamesChanged] says when to call it.
func (t *Translator) NameRequests() (all []declare.Request) {
	if c := t.cells[key{of: nameRequests}]; c != nil {
		for _, value := range c.values {
			all = append(all, value.([]declare.Request)...)
		}
	}
	return all
}

// dnsAnnotations includes those in a Gateway's spec.infrastructure.
func dnsAnnotations(o Object) map[string]string {
	g, ok := o.(*gatewayv1.Gateway)
	if !ok || g.Spec.Infrastructure == nil {
		return o.GetAnnotations()
	}
	all := map[string]string{}
	maps.Copy(all, g.Annotations)
	for key, value := range g.Spec.Infrastructure.Annotations {
		all[string(key)] = string(value)
	}
	return all
}

// dnsOwner is what routes depend on of an annotated object.
type dnsOwner struct {
	declare.Settings
	id      routing.ID
	created time.Time
}

func dnsOwnerOf(o Object) dnsOwner {
	return dnsOwner{declare.Parse(dnsAnnotations(o)), idOf(o), o.GetCreationTimestamp().UTC()}
}

var dnsGateways = newView(func(o *gatewayv1.Gateway) dnsOwner { return dnsOwnerOf(o) })

// nameRequest returns the request of o, which is the owner or one of its routes.
// listeners has the TCP ports that it needs.
func (owner dnsOwner) nameRequest(
	r *run, o Object, gateway routing.ID, hosts declare.Hosts, listeners []uint16,
) declare.Request {
	source := idOf(o)
	row, _ := rows.one(r, gateway, string(routing.Gateways))
	b, _ := balancers.one(r, gateway, "")
	if b.pending(r) != nil {
		for name := range hosts {
			hosts[name] = declare.Backing{Broken: true}
		}
	}
	request, warnings := owner.Request(declare.Request{
		Source: source,
		ID:     declare.IDOf(source, owner.id), Created: owner.created,
		Endpoint:  declare.Endpoint(b.addresses, b.hostnames, r.gatewayPort(gateway)),
		Listeners: slices.Compact(slices.Sorted(slices.Values(listeners))),
		OnNodes:   row.Gateway != nil && row.Gateway.OnNodes,
	}, hosts, r.cfg.DNSZones)
	for _, w := range warnings {
		r.warn(o, declare.Reason, "%s", w)
	}
	return request
}

func (r *run) publishNames(requests ...declare.Request) {
	requests = slices.DeleteFunc(requests, func(q declare.Request) bool { return len(q.Hosts) == 0 })
	if len(requests) > 0 {
		nameRequests.publish(r, routing.ID{}, "", requests)
	}
}

// backingOf returns the Services that get a share of the rules' requests.
func backingOf(rules ...routing.Rule) (b declare.Backing) {
	for _, rule := range rules {
		b.Broken = b.Broken || (rule.Closed != nil && rule.Closed.Status >= http.StatusInternalServerError)
		for _, backend := range rule.Backends {
			switch {
			case backend.Weight == 0 || rule.Closed != nil:
			case backend.Invalid != "":
				b.Broken = true
			case backend.External == "":
				b.Services = append(b.Services, backend.Service)
			}
		}
	}
	return b
}

// gatewayPort returns the TCP port to probe: 443, or else the first. It is the
// same for all routes of a Gateway, so that their endpoints agree.
func (r *run) gatewayPort(id routing.ID) (port uint16) {
	row, _ := rows.one(r, id, string(routing.Gateways))
	if row.Gateway == nil {
		return 0
	}
	for _, p := range row.Gateway.Ports {
		if p.Protocol == l4.TCP && (port == 0 || p.Number == ingressHTTPS.Port) {
			port = p.Number
		}
	}
	return port
}

// requestNames requests a route's host names at each annotated Gateway.
func (b *routeBuilder) requestNames(o Object) {
	if len(b.run.cfg.DNSZones) == 0 {
		return
	}
	byGateway := map[routing.ID]declare.Hosts{}
	ports := map[routing.ID][]uint16{}
	for _, p := range b.row.Parents {
		attached, ours := parents.one(b.run, p.Listener.Of, "")
		if !ours {
			continue // a Service
		}
		id := attached.gateway
		if owner, _ := dnsGateways.get(b.run, id.Namespace, id.Name); !owner.Enabled {
			continue
		}
		backing := backingOf(b.row.Rules...)
		if port, served := b.run.servedPort(p.Listener); b.rejected != nil || !served {
			backing = declare.Backing{Broken: true}
		} else if idOf(o).Kind != routing.KindUDPRoute {
			ports[id] = append(ports[id], port)
		}
		if byGateway[id] == nil {
			byGateway[id] = declare.Hosts{}
		}
		if len(p.Hostnames) == 0 {
			byGateway[id].Add("", backing)
		}
		for _, name := range p.Hostnames {
			byGateway[id].Add(name, backing)
		}
	}
	var requests []declare.Request
	for _, id := range slices.SortedFunc(maps.Keys(byGateway), compareIDs) {
		owner, _ := dnsGateways.get(b.run, id.Namespace, id.Name)
		hosts := byGateway[id]
		if _, hostless := hosts[""]; hostless && len(hosts) == 1 && len(owner.Hosts) == 0 {
			b.run.warn(o, declare.Reason, "%s of %s", declare.Nameless, id)
		}
		requests = append(requests, owner.nameRequest(b.run, o, id, hosts, ports[id]))
	}
	b.run.publishNames(requests...)
}

func (r *run) servedPort(k routing.ListenerKey) (port uint16, served bool) {
	group, _ := servedGroups.one(r, k.Of, "")
	for _, l := range group.listeners {
		if l.Name == k.Name && l.unusable() == nil {
			return l.Port, group.rejected == nil
		}
	}
	return 0, false
}

// check reports an annotated object's problems, and whether it can have names.
func (owner dnsOwner) check(r *run, o Object, ours bool) bool {
	for _, problem := range owner.Problems {
		r.warn(o, declare.Reason, "%s", problem)
	}
	switch {
	case !owner.Enabled:
	case len(r.cfg.DNSZones) == 0:
		r.warn(o, declare.Reason, "%s", declare.Disabled)
	case !ours:
		r.warn(o, declare.Reason, "no name is published, because Causeway does not serve this %s: "+
			"if another controller does, annotate that one's LoadBalancer Service instead", owner.id.Kind)
	default:
		return true
	}
	return false
}

// requestGatewayNames requests the names that have no route. The cluster then
// answers them with its peers' addresses, instead of with NXDOMAIN.
func requestGatewayNames(r *run, id routing.ID) {
	o := get[*gatewayv1.Gateway](r, id.Namespace, id.Name)
	owner := dnsOwnerOf(o)
	group, ours := servedGroups.one(r, id, "")
	if !owner.check(r, o, ours) {
		return
	}
	routed := map[string]bool{}
	for _, l := range group.listeners {
		if attachedRoutes.count(r, id, l.Name) > 0 {
			routed[l.Hostname] = true
		}
	}
	hosts := declare.Hosts{}
	if len(routed) == 0 && attachedSets.count(r, id, "") == 0 {
		hosts[""] = declare.Backing{Broken: true}
	} else {
		owner.Hosts = nil // The routes request them.
	}
	for _, l := range group.listeners {
		_, inside := globaldns.ZoneOf(l.Hostname, r.cfg.DNSZones)
		// A wildcard listener only limits its routes' names.
		if l.Hostname != "" && l.Hostname[0] != '*' && !routed[l.Hostname] && (inside || len(routed) == 0) {
			hosts[l.Hostname] = declare.Backing{Broken: true}
		}
	}
	r.publishNames(owner.nameRequest(r, o, id, hosts, nil))
}

func checkIngressNames(r *run, id routing.ID) {
	ing := get[*networkingv1.Ingress](r, id.Namespace, id.Name)
	dnsOwnerOf(ing).check(r, ing, acceptedIngresses.count(r, id, "") > 0)
}

// requestNames requests the host names of an Ingress's rules.
func (t *ingressTask) requestNames(served bool) {
	if len(t.run.cfg.DNSZones) == 0 || t.ing.Annotations[declare.Annotation] != "true" {
		return
	}
	owner := dnsOwnerOf(t.ing)
	hosts := declare.Hosts{}
	for _, rule := range slices.Concat(t.accepted.Rules, t.accepted.Passthrough) {
		if served {
			hosts.Add(rule.Host, backingOf(rule))
		} else {
			hosts.Add(rule.Host, declare.Backing{Broken: true})
		}
	}
	if _, hostless := hosts[""]; (len(hosts) == 0 || (hostless && len(hosts) == 1)) && len(owner.Hosts) == 0 {
		t.run.warn(t.ing, declare.Reason, "%s", declare.Nameless)
	}
	port := ingressHTTP.Port
	if len(t.ing.Spec.TLS)+len(t.accepted.Passthrough) > 0 {
		port = ingressHTTPS.Port
	}
	t.run.publishNames(owner.nameRequest(t.run, t.ing, t.accepted.balancer, hosts, []uint16{port}))
}
