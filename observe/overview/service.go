package overview

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/api"
)

// Service is a global service with its backend counts per cluster.
type Service struct {
	Name string `json:"service"`
	// Import is the name of the ServiceImport, if Name is derived from one.
	Import string `json:"import,omitempty"`
	// Clusters holds the clusters that declare the service or have backends for
	// it.
	Clusters map[string]Backends `json:"clusters"`
	// Problem is the most important problem and its fix, if there is one.
	Problem string `json:"problem,omitempty"`
}

// Backends counts a service's backends in one cluster.
type Backends struct {
	// Serving counts the backends that get new connections, out of All.
	Serving int `json:"serving"`
	All     int `json:"all"`
}

// Summarize reduces services to the global ones and their backend counts. The
// service whose NAMESPACE/NAME equals detail is also included in full.
func Summarize(services []api.Service, detail string) *api.ServiceSummary {
	summary := &api.ServiceSummary{Global: []api.GlobalService{}}
	wanted := lb.StoredName(lb.ParseName(detail))
	for i := range services {
		s := &services[i]
		if s.Name == wanted && detail != "" {
			summary.Detail = s
		}
		if !slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global }) {
			continue
		}
		counts := map[string]api.BackendCount{}
		for cluster, n := range backendsOf(s) {
			counts[cluster] = api.BackendCount(n)
		}
		summary.Global = append(summary.Global, api.GlobalService{
			Name: s.Name.String(), Clusters: counts, Problem: Diagnose(s), Serving: ServedFrom(s),
			Import: lb.ImportName(s.Declared), Mismatch: s.Mismatch, FailedFrontend: failedFrontend(s),
		})
	}
	return summary
}

// NotGlobal returns the names of the declared services that [Summarize] leaves out. It is never nil.
func NotGlobal(services []api.Service) []string {
	names := []string{}
	for _, s := range services {
		if len(s.Declared) > 0 && !slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global }) {
			names = append(names, s.Name.String())
		}
	}
	return names
}

// globalServices merges several agents' summaries. Agents differ only briefly,
// so the first entry for a service wins.
func globalServices(all []api.GlobalService) []Service {
	services := []Service{}
	known := map[string]bool{}
	for _, s := range all {
		if known[s.Name] {
			continue
		}
		known[s.Name] = true
		counts := map[string]Backends{}
		for cluster, n := range s.Clusters {
			counts[cluster] = Backends(n)
		}
		services = append(services, Service{Name: s.Name, Import: s.Import, Clusters: counts, Problem: s.Problem})
	}
	slices.SortFunc(services, func(a, b Service) int { return strings.Compare(a.Name, b.Name) })
	return services
}

// backendsOf counts each backend once, whatever ports and families it has.
func backendsOf(s *api.Service) map[string]Backends {
	type address struct {
		cluster string
		at      netip.Addr
	}
	serving := map[address]bool{}
	for _, b := range s.Backends {
		if b.Standby && b.Quarantined {
			continue
		}
		a := address{b.Cluster, b.Address}
		serving[a] = serving[a] || (!b.Quarantined && b.Status.Error == "")
	}
	ipv6 := map[string]Backends{}
	out := map[string]Backends{}
	for _, d := range s.Declared {
		out[d.Cluster] = Backends{}
	}
	for a, serves := range serving {
		counts := out
		if a.at.Is6() {
			counts = ipv6
		}
		n := counts[a.cluster]
		n.All++
		if serves {
			n.Serving++
		}
		counts[a.cluster] = n
	}
	for cluster, n := range ipv6 {
		if n.All > out[cluster].All {
			out[cluster] = n
		}
	}
	return out
}

// Diagnose returns the first problem that prevents a global service from being
// served everywhere, with its fix, or "" if there is none.
func Diagnose(s *api.Service) string {
	problem, _ := diagnose(s)
	if problem == "" {
		return ""
	}
	return strings.ReplaceAll(problem, s.Name.String(), s.ShownName().String())
}

// BlamesSelector reports whether [Diagnose] points to the pods that match the selector.
func BlamesSelector(s *api.Service) bool {
	_, bySelector := diagnose(s)
	return bySelector
}

// failedFrontend returns the frontend whose error [Diagnose] reports, or "".
func failedFrontend(s *api.Service) string {
	i := slices.IndexFunc(s.Frontends, func(f api.Frontend) bool { return f.Status.Error != "" })
	if i < 0 || s.ImportProblem != "" || lb.PortsDiffer(s.Declared) != "" {
		return ""
	}
	return netip.AddrPortFrom(s.Frontends[i].Address, s.Frontends[i].Port).String()
}

func diagnose(s *api.Service) (problem string, bySelector bool) {
	if s.ImportProblem != "" {
		return s.ImportProblem, false
	}
	if p := lb.PortsDiffer(s.Declared); p != "" {
		return p, false
	}
	for _, f := range s.Frontends {
		if f.Status.Error != "" {
			return fmt.Sprintf("%s could not be applied: %s", netip.AddrPortFrom(f.Address, f.Port), f.Status.Error), false
		}
	}
	if len(s.Withheld) > 0 {
		return s.Withheld[0].String(), false
	}
	for _, f := range s.Frontends {
		if f.Closed != "" {
			return fmt.Sprintf("port %s is closed, because %s", f.ServicePort.Port, f.Closed), false
		}
	}
	if m := s.Mismatch; m != nil && m.Failing {
		return m.Message, false
	}
	serving := 0
	for _, n := range backendsOf(s) {
		serving += n.Serving
	}
	if serving > 0 || !hasPorts(s.Declared) {
		return "", false
	}
	if down := quarantinedClusters(s); len(down) > 0 {
		return fmt.Sprintf(
			"all backends are on nodes in %s that are unreachable or drained: restore those, or add backends elsewhere",
			joinNames(down)), false
	}
	if len(s.Stale) > 0 {
		return fmt.Sprintf("the pods that %s lists as backends no longer have those IPs, as after a reboot: "+
			"if this lasts, check its kubelets and kube-controller-manager", s.Stale[0].Cluster), false
	}
	if slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return outsideBoundary(s, d.Cluster) }) {
		return "no backend is ready in the clusters that " + lb.AnnotationOnlyClusters +
			" admits: check their pods, and the assigned labels in clustermesh peers", false
	}
	var offered []string
	global := slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global })
	for _, d := range s.Declared {
		if (d.Global && d.Shared) || !global {
			offered = append(offered, d.Cluster)
		}
	}
	if len(offered) == 0 {
		return "no cluster shares its backends: remove the shared: \"false\" annotation in at least one cluster", false
	}
	for _, d := range s.Declared {
		if d.Selector[lb.LabelHostService] != "" && slices.Contains(offered, d.Cluster) {
			return fmt.Sprintf("no backend is ready in %s: clustermesh service exposed shows why on each host of %s",
				joinNames(offered), d.Cluster), false
		}
	}

	if slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return len(d.Selector) > 0 && slices.Contains(offered, d.Cluster) }) {
		return fmt.Sprintf("no backend is ready in %s: check the pods that match its selector", joinNames(offered)), true
	}

	// Without a known selector, the backends may have been pods or servers outside the mesh.
	return fmt.Sprintf("no backend is ready in %s: for external backends, run clustermesh status there, or else "+
		"check the pods that match its selector", joinNames(offered)), true
}

// quarantinedClusters returns the clusters with backends whose node is down.
func quarantinedClusters(s *api.Service) (clusters []string) {
	for _, b := range s.Backends {
		if b.Quarantined && (!b.Terminating || b.NodeDown) {
			clusters = append(clusters, b.Cluster)
		}
	}
	slices.Sort(clusters)
	return slices.Compact(clusters)
}

func hasPorts(declared []lb.Service) bool {
	return slices.ContainsFunc(declared, func(d lb.Service) bool { return len(d.Ports) > 0 })
}
