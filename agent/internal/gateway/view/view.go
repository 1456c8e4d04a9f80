// Package view lists a node's gateways and explains how they would serve
// a request, from the agent's tables.
//
// Readers may use it, so it must not return key material, or the values of
// headers that a route adds, which may be credentials.
package view

import (
	"cmp"
	"context"
	"crypto/x509"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb/routing"
	"causeway/observe/api"
	"causeway/policy"
)

// View serves the local API's read-only gateway routes.
type View struct {
	Tables *table.Tables
	// Self is this node.
	Self identity.NodeName
	// Listed reports whether the tables have etcd's rows, or the last known ones.
	Listed func() bool
	// Announcements returns the cluster's announced addresses.
	Announcements func() []api.Announcement
	// Problems returns the applied objects whose status is not OK.
	Problems func(context.Context) ([]api.GatewayObject, error)
	// Leaf returns a Secret's certificate, or nil.
	Leaf func(routing.ID) *x509.Certificate
	// Certificates, if set, returns api.GatewayList.Certificates.
	Certificates func() (all []api.UsedCertificate, known bool)
	// Outage, if set, returns api.GatewayList.Outage.
	Outage func() string
	// ExplainPolicy, if set, evaluates network policies.
	ExplainPolicy func(context.Context, api.PolicyQuestion) ([]api.PolicyAnswer, error)
	// ExplainClient, if set, evaluates the gateway's own ingress rules for a connection from peer,
	// which speaks for client. Both are invalid for an unknown external client.
	ExplainClient func(ctx context.Context, peer, client netip.Addr, port uint16, said *policy.Said) api.PolicySide
}

// Handle registers the routes.
func (v View) Handle(mux *http.ServeMux) {
	mux.HandleFunc("GET "+api.PathGateways, func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, v.List(r.Context()), nil)
	})
	mux.HandleFunc("POST "+api.PathGatewayExplain, func(w http.ResponseWriter, r *http.Request) {
		var q api.GatewayQuestion
		if err := api.Decode(r, &q); err != nil {
			api.Answer(w, nil, err)
			return
		}
		answers, err := v.explain(r.Context(), q)
		api.Answer(w, answers, err)
	})
}

const notListed = "the agent has not read the gateway configuration from etcd yet"

// List returns the gateways and routes.
func (v View) List(ctx context.Context) api.GatewayList {
	read := v.Tables.DB.ReadTxn()
	out := api.GatewayList{Gateways: []api.Gateway{}, Routes: v.routes(read)}
	attached := map[routing.ListenerKey][]api.ObjectRef{}
	secrets := map[routing.ListenerKey][]routing.ID{}
	for row := range v.Tables.GatewayRoutes.All(read) {
		for _, port := range row.Object.FilteredPorts() {
			out.Filters = append(out.Filters, api.ScopeFilters{
				Service: port.String(), From: routeRef(row.Object.ID), Filters: describeFilters(row.Object.Filters),
			})
		}
		if row.Object.OnlyFilters() {
			continue
		}
		for _, p := range row.Object.Parents {
			if ref := routeRef(row.Object.ID); p.Service == (routing.ServicePort{}) {
				attached[p.Listener] = append(attached[p.Listener], ref)
				for _, c := range row.Object.Certificates {
					secrets[p.Listener] = append(secrets[p.Listener], c.Certificate)
				}
			} else {
				out.ServiceRoutes = append(out.ServiceRoutes, api.ServiceRoute{
					Service: p.Service.String(), Route: ref, Clients: p.Clients,
				})
			}
		}
	}
	listeners := v.listeners(read)
	announced := v.Announcements()
	for row := range v.Tables.Gateways.All(read) {
		g := row.Object
		shown := api.Gateway{
			ObjectRef: api.ObjectRef(g.ID), ClusterIPs: g.ClusterIPs, OnNodes: g.OnNodes,
			Listeners: []api.GatewayListener{},
		}
		shown.Addresses = slices.DeleteFunc(slices.Clone(g.Addresses), func(a netip.Addr) bool {
			return slices.Contains(g.ClusterIPs, a)
		})
		shown.Announcements = slices.DeleteFunc(slices.Clone(announced), func(a api.Announcement) bool {
			return !slices.Contains(shown.Addresses, a.Address)
		})
		for _, list := range listeners[g.ID] {
			for _, l := range list.Listeners {
				one := listenerOf(g, list.ID, l)
				key := routing.ListenerKey{Of: list.ID, Name: l.Name}
				one.Routes = slices.Compact(attached[key])
				if terminatesTLS(l) {
					one.Certificates = v.certificates(slices.Concat(l.Certificates, secrets[key]))
				}
				shown.Listeners = append(shown.Listeners, one)
				if len(l.Filters) > 0 {
					out.Filters = append(out.Filters, api.ScopeFilters{
						Listener: l.Name, From: api.ObjectRef(list.ID), Filters: describeFilters(l.Filters),
					})
				}
			}
		}
		slices.SortStableFunc(shown.Listeners, func(a, b api.GatewayListener) int {
			return cmp.Compare(a.Port, b.Port)
		})
		out.Gateways = append(out.Gateways, shown)
	}
	var err error
	if out.Problems, err = v.Problems(ctx); err != nil {
		out.Incomplete = "the objects' statuses cannot be read: " + err.Error()
	}
	if v.Certificates != nil {
		out.Certificates, _ = v.Certificates()
	}
	if v.Outage != nil {
		out.Outage = v.Outage()
	}
	if !v.Listed() {
		out.Incomplete = notListed
	}
	return out
}

// listeners returns the rows of listeners by their Gateway.
func (v View) listeners(read statedb.ReadTxn) map[routing.ID][]*routing.Listeners {
	all := map[routing.ID][]*routing.Listeners{}
	for row := range v.Tables.GatewayListeners.All(read) {
		all[row.Object.Gateway] = append(all[row.Object.Gateway], row.Object)
	}
	return all
}

func listenerOf(g *routing.Gateway, from routing.ID, l routing.Listener) api.GatewayListener {
	out := api.GatewayListener{Name: l.Name, Protocol: string(l.Protocol), Port: l.Port, Hostname: l.Hostname}
	if from != g.ID {
		out.From = api.ObjectRef(from)
	}
	for _, p := range g.Ports {
		if p.Number == l.Port && (p.Protocol == l4.UDP) == (l.Protocol == routing.UDP) {
			out.NodePort = p.NodePort
		}
	}
	return out
}

func terminatesTLS(l routing.Listener) bool {
	return (l.Protocol == routing.HTTPS || l.Protocol == routing.TLS) && !l.Passthrough
}

// certificates describes each Secret once.
func (v View) certificates(secrets []routing.ID) (all []api.GatewayCertificate) {
	seen := map[routing.ID]bool{}
	for _, id := range secrets {
		if seen[id] {
			continue
		}
		c := api.GatewayCertificate{ObjectRef: api.ObjectRef(id)}
		if leaf := v.Leaf(id); leaf != nil {
			c.DNSNames = leaf.DNSNames
			c.NotBefore = leaf.NotBefore
			c.NotAfter = leaf.NotAfter
		}
		seen[id] = true
		all = append(all, c)
	}
	return all
}

// routeRef names a row's object. An Ingress's second row has a suffix.
func routeRef(id routing.ID) api.ObjectRef {
	id.Name, _, _ = strings.Cut(id.Name, "/")
	return api.ObjectRef(id)
}
