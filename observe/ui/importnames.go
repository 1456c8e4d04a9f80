package ui

import (
	"context"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// Data gets the shown names of multi-cluster services as it arrives, so that pages
// search, sort and link by them.

func (v view) show(ctx context.Context, text string) string {
	return v.source.imports.Show(ctx, v.agent.API, text)
}

func (v view) showInGraph(ctx context.Context, g *flow.Graph) {
	g.Edges = slices.Clone(g.Edges) // Viewers may share them.
	for i := range g.Edges {
		e := &g.Edges[i]
		shown := v.show(ctx, e.Service)
		if shown != e.Service && e.To.Namespace+"/"+e.To.Workload == e.Service {
			_, e.To.Workload, _ = strings.Cut(shown, "/")
		}
		e.Service = shown
	}
}

func (v view) showInGateways(ctx context.Context, list *api.GatewayList) {
	for i, r := range list.ServiceRoutes {
		list.ServiceRoutes[i].Service = v.show(ctx, r.Service)
	}
	for _, r := range list.Routes {
		for i, b := range r.Backends {
			r.Backends[i].Service, r.Backends[i].Invalid = v.show(ctx, b.Service), v.show(ctx, b.Invalid)
		}
		for i, problem := range r.Problems {
			r.Problems[i] = v.show(ctx, problem)
		}
	}
}

// serviceName turns a Service's DNS name into NAMESPACE/NAME. It leaves other text
// unchanged.
func serviceName(text string) string {
	if name := lb.ParseName(text); name.Namespace != "" {
		return name.String()
	}
	return text
}

// importFor returns the shown name of the multi-cluster service that has a plain
// or derived name, or "".
func importFor(name string, summaries []result[api.ServiceSummary]) string {
	for _, res := range summaries {
		for _, g := range res.value.Global {
			if g.Import != "" && (g.Name == name || g.ShownName() == name+lb.ImportSuffix) {
				return g.ShownName()
			}
		}
	}
	return ""
}

// itsImport matches the multi-cluster service that a filter for a Service includes.
func itsImport(service string) flow.Filter {
	return flow.Filter{Services: []string{service + lb.ImportSuffix}}
}
