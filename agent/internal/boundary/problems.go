package boundary

import (
	"fmt"
	"slices"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/lb"
)

const maxProblems = 10

// Problems describes where the boundaries of Services do not hold, and what they
// close because of a mistake.
func (s Snapshot) Problems(services []lb.Name) (all problem.List) {
	if len(services) == 0 {
		return nil
	}
	for _, name := range services {
		if err := table.CheckPrimary(s.Tables, s.Read, new(s.view(name))); err != nil {
			all = append(all, problem.New(problem.Boundary, "service %s has no backends, because %v", name, err).
				About(problem.Service, name))
		}
		for _, mistake := range s.problemsOf(name) {
			all = append(all, problem.New(problem.Boundary,
				"%s of service %s: %s", lb.AnnotationOnlyClusters, name, mistake).
				About(problem.Service, name))
		}
	}
	for r := range s.Tables.GatewayRoutes.Objects(s.Read) {
		for from, to := range Handoffs(r) {
			if leak := s.leak(from, to); leak != "" {
				all = append(all, problem.New(problem.Boundary,
					"a backend or mirror of %s gets no requests, because %s", r.ID, leak).
					About(problem.Object, r.ID))
			}
		}
	}
	all = all.Sorted()
	if len(all) > maxProblems {
		return append(all[:maxProblems], problem.New(problem.Boundary,
			"%d more problems with boundaries", len(all)-maxProblems))
	}
	return all
}

func (s Snapshot) problemsOf(name lb.Name) (all []string) {
	view := s.view(name)
	local := view.Of(view.Self)
	if local == nil || view.Boundary.Selector == "" {
		return nil // A peer's Service is reported in its own cluster.
	}
	if err := view.Boundary.Selector.Check(); err != nil {
		all = append(all, "it has no backends, because "+err.Error())
	} else if !s.admitsAny(view) {
		all = append(all, fmt.Sprintf("it has no backends, because no cluster that declares it matches %q: "+
			"check this cluster's labels, and the assigned ones in clustermesh peers", view.Boundary.Selector))
	}
	if way := s.bypass(local); way != "" && !view.Boundary.Admits(view.Self) {
		for range s.Tables.EachBackendFrom(s.Read, view.Self, name) {
			return append(all, "this cluster is outside the boundary, but "+way+" to its own pods: remove them")
		}
	}
	return all
}

func (s Snapshot) admitsAny(view lb.ServiceView) bool {
	return slices.ContainsFunc(view.Declared, func(d lb.Service) bool { return view.Boundary.Admits(d.Cluster) })
}

// bypass names what uses the EndpointSlices that Kubernetes itself writes.
func (s Snapshot) bypass(local *lb.Service) string {
	switch self, _ := s.Tables.KnownNodes(s.Read).ByName(s.Self); {
	case local.Headless:
		return "DNS leads"
	case self.Chained:
		return "kube-proxy or the primary CNI plugin can lead"
	}
	return ""
}

// CheckEnforced rejects a Service whose boundary a node of its cluster might ignore.
func (s Snapshot) CheckEnforced(service *lb.Service) error {
	if lb.OnlyClusters(service.Annotations) == "" {
		return nil
	}

	nodes := s.Tables.Nodes
	for row := range nodes.Prefix(s.Read, nodes.ByKey(service.Cluster+"/")) {
		if err := version.Check("node "+row.Object.Name, row.Object.Release); err != nil {
			return fmt.Errorf("%s of service %s cannot be enforced: %w", lb.AnnotationOnlyClusters, service.Name, err)
		}
	}
	return nil
}
