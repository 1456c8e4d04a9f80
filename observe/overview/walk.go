package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/api"
)

// Step is the result of one check by Walk.
type Step struct {
	What   string `json:"what"`
	OK     bool   `json:"ok"`
	Detail string `json:"detail"`
}

// Walk checks a service from its declaration through to its backends and the
// test connections in tries. The first failed step includes the fix.
func Walk(s *api.Service, tries []api.Try) []Step {
	var in, global, own, exported []string
	for _, d := range s.Declared {
		in = append(in, d.Cluster)
		if _, ok := d.Export(); ok {
			exported = append(exported, d.Cluster)
		}
		if d.Global {
			global = append(global, d.Cluster)
		} else {
			own = append(own, d.Cluster)
		}
	}
	steps := []Step{{"declared", len(in) > 0, "in " + joinNames(in)}}
	switch {
	case len(exported) > 0:
		steps = append(steps, Step{"global", true, "exported by " + joinNames(exported)})
	case len(global) > 0 && len(own) > 0:
		steps = append(steps, Step{
			"global", false,
			fmt.Sprintf("in %s, but not in %s: add the annotation service.cilium.io/global: \"true\" there too",
				joinNames(global), joinNames(own)),
		})
	case len(global) > 0:
		steps = append(steps, Step{"global", true, "in " + joinNames(global)})
	default:
		steps = append(steps, Step{"global", true, "no: the service is local to its cluster"})
	}
	problem := "" // other than mismatched ports
	if differ := cmp.Or(lb.PortsDiffer(s.Declared), exportedPortsDiffer(s.Declared)); differ != "" {
		steps = append(steps, Step{"ports", false, differ})
	} else {
		steps = append(steps, Step{"ports", true, "match"})
		problem = Diagnose(s)
	}
	var counts []string
	serving := 0
	backends := backendsOf(s)
	for _, cluster := range slices.Sorted(maps.Keys(backends)) {
		if outsideBoundary(s, cluster) {
			counts = append(counts, cluster+" is outside "+lb.AnnotationOnlyClusters)
			continue
		}
		n := backends[cluster]
		serving += n.Serving
		counts = append(counts, fmt.Sprintf("%s %d of %d in service", cluster, n.Serving, n.All))
	}
	if problem != "" {
		counts = append(counts, problem)
	}
	steps = append(steps, Step{
		"backends", problem == "" && (serving > 0 || !hasPorts(s.Declared)), strings.Join(counts, ", "),
	})
	steps = append(steps, unusedSteps(s.Stale)...)
	if serving > 0 && slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool { return f.Serving != nil }) {
		steps = append(steps, shareSteps(s)...)
	}
	for _, r := range s.Routed {
		steps = append(steps, Step{"shares", true, fmt.Sprintf("%s to %s: %s", r.Proxy, r.Port, r.Serving)})
	}
	for _, t := range tries {
		step := Step{"connection", t.Error == "", fmt.Sprintf("to %s in %s in %.1f ms", t.Address, t.Cluster, t.Took)}
		if !step.OK {
			step.Detail = fmt.Sprintf("%s in %s: %s%s", t.Address, t.Cluster, t.Error, advice(t))
		}
		steps = append(steps, step)
	}
	return steps
}

// StepUnused is the [Step.What] of a listed backend that gets no connections. It is OK,
// because the step for all backends tells whether any are left.
const StepUnused = "not used"

func unusedSteps(stale []api.StaleBackend) (steps []Step) {
	const most = 5
	for _, b := range stale[:min(len(stale), most)] {
		steps = append(steps, Step{StepUnused, true, fmt.Sprintf("%s at %s in %s: %s", b.Pod, b.Address, b.Cluster, b.Reason)})
	}
	if len(stale) > most {
		steps = append(steps, Step{StepUnused, true, fmt.Sprintf("%d more backends whose pods are gone", len(stale)-most)})
	}
	return steps
}

// exportedPortsDiffer describes an exported port that the import does not serve.
// The derived Services cannot show it, since they all have the merged ports.
func exportedPortsDiffer(declared []lb.Service) string {
	exports := map[string]lb.Export{}
	for _, d := range declared {
		if e, ok := d.Export(); ok {
			exports[d.Cluster] = e
		}
	}
	if len(exports) < 2 {
		return ""
	}
	merged := lb.MergeExports(exports)
	for _, cluster := range merged.Clusters {
		for _, p := range exports[cluster].Ports {
			if !slices.ContainsFunc(merged.Ports, func(q lb.ExportPort) bool {
				return p.Name == q.Name && p.Protocol == q.Protocol && p.Port == q.Port
			}) {
				return fmt.Sprintf("port %s of %s is not served, because the import has %v from older exports "+
					"(PortConflict): declare the same ports in all clusters", p, cluster, merged.Ports)
			}
		}
	}
	return ""
}

// shareSteps returns the clusters' shares. If port names differ, they depend on
// whose cluster IP a client dials, so each gets a step.
func shareSteps(s *api.Service) (steps []Step) {
	if lb.PortsDiffer(s.Declared) == "" {
		return []Step{{"shares", true, ServedFrom(s).String()}}
	}
	for _, f := range s.Frontends {
		if f.Outside || f.Serving == nil {
			continue
		}
		step := Step{"shares", true, fmt.Sprintf("port %d of the Service in %s: %s", f.Port, f.Cluster, f.Serving)}
		if !slices.Contains(steps, step) {
			steps = append(steps, step)
		}
	}
	return steps
}

func outsideBoundary(s *api.Service, cluster string) bool {
	declared := lb.ServiceView{Declared: s.Declared}.Of(cluster)
	return declared != nil && len(s.Frontends) > 0 && s.Frontends[0].Excluded.Has(declared.ClusterID)
}

// advice explains a failed connection. Only a refusal shows that the packets reach
// the pod and that nothing listens.
func advice(t api.Try) string {
	switch {
	case t.Refused():
		return ": check that the pod listens on the service's targetPort"
	case t.Cause != "":
		return "; " + t.Cause
	}
	return ""
}
