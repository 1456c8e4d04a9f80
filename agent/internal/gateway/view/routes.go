package view

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// served returns a route as this node's proxies get it.
func (v View) served(read statedb.ReadTxn, r *routing.Route) *routing.Route {
	return boundary.Snapshot{Tables: v.Tables, Read: read, Self: v.Self}.Confine(r)
}

// routes summarizes each object, which may have several rows.
func (v View) routes(read statedb.ReadTxn) (all []api.GatewayRoute) {
	index := map[api.ObjectRef]int{}
	ready := map[lb.PortKey]int{}
	counted := map[lb.Name]bool{}
	for row := range v.Tables.GatewayRoutes.All(read) {
		route := v.served(read, row.Object)
		ref := routeRef(row.Object.ID)
		if route.OnlyFilters() || len(route.Guards) > 0 {
			continue
		}
		if _, ok := index[ref]; !ok {
			index[ref] = len(all)
			all = append(all, api.GatewayRoute{ObjectRef: ref})
		}
		out := &all[index[ref]]
		for _, p := range route.Parents {
			out.Hostnames = appendNew(out.Hostnames, p.Hostnames...)
		}
		for _, rule := range route.Rules {
			if rule.Host != "" && !route.Ordered {
				out.Hostnames = appendNew(out.Hostnames, rule.Host)
			}
			if c := rule.Closed; c != nil {
				out.Problems = appendNew(out.Problems, fmt.Sprintf("a rule responds with %d: %s", c.Status, c.Reason))
			}
			for _, b := range rule.Backends {
				if b.Weight == 0 && rule.Canary == nil {
					continue
				}
				if !counted[b.Service] {
					counted[b.Service] = true
					v.countReady(read, b.Service, ready)
				}
				out.Backends = appendNew(out.Backends, routeBackend(b, route.Protocol(), ready))
			}
		}
	}
	return all
}

// withheld explains which peers' endpoints a backend may not use.
func (v View) withheld(read statedb.ReadTxn, b routing.Backend) (reasons []string) {
	for _, w := range table.Withheld(v.Tables, read, v.Self.Cluster, v.Tables.ServicesNamed(read, b.Service)) {
		if w.Port == b.Port {
			reasons = append(reasons, w.String())
		}
	}
	return reasons
}

func (v View) countReady(read statedb.ReadTxn, service lb.Name, ready map[lb.PortKey]int) {
	for t := range v.Tables.EachTargetOf(read, service) {
		if !t.Quarantined {
			ready[t.Port]++
		}
	}
}

func routeBackend(b routing.Backend, protocol l4.Protocol, ready map[lb.PortKey]int) api.RouteBackend {
	// The port of a missing Service has no name.
	out := api.RouteBackend{Service: strings.TrimSuffix(b.ServicePort.String(), ":"), Invalid: b.Invalid, External: b.External}
	if b.Invalid == "" { // A dual-stack pod is a target in both families.
		out.Ready = max(ready[b.Key(protocol, lb.IPv4)], ready[b.Key(protocol, lb.IPv6)])
	}
	return out
}

// appendNew appends the values that a list lacks.
func appendNew[T comparable](list []T, values ...T) []T {
	for _, value := range values {
		if !slices.Contains(list, value) {
			list = append(list, value)
		}
	}
	return list
}
