package overview

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/lb"
)

// Service is a global service, and where it is served from.
type Service struct {
	Name string `json:"service"`
	// Clusters that declare it, or have backends.
	Clusters map[string]Backends `json:"clusters"`
	// Problem says what is wrong first, and what mends it; empty if nothing is.
	Problem string `json:"problem,omitempty"`
}

// Backends of a service in one cluster.
type Backends struct {
	// Serving are those that get new connections, of All.
	Serving int `json:"serving"`
	All     int `json:"all"`
}

// globalServices merges what agents say; where they differ, the first that
// knows a service counts, as it is a question of milliseconds.
func globalServices(views [][]api.Service) []Service {
	services := []Service{}
	known := map[lb.Name]bool{}
	for _, view := range views {
		for i := range view {
			s := &view[i]
			if !known[s.Name] && slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global }) {
				known[s.Name] = true
				services = append(services, Service{Name: s.Name.String(), Clusters: backendsOf(s), Problem: Diagnose(s)})
			}
		}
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
		a := address{b.Cluster, b.Address}
		serving[a] = serving[a] || !b.Quarantined && b.Status.Error == ""
	}
	six := map[string]Backends{}
	out := map[string]Backends{}
	for _, d := range s.Declared {
		out[d.Cluster] = Backends{}
	}
	for a, serves := range serving {
		of := out
		if a.at.Is6() {
			of = six
		}
		n := of[a.cluster]
		n.All++
		if serves {
			n.Serving++
		}
		of[a.cluster] = n
	}
	for cluster, n := range six {
		if n.All > out[cluster].All {
			out[cluster] = n
		}
	}
	return out
}

// Diagnose says what keeps a global service from being served everywhere, the
// first thing first, and what mends it; empty if nothing does.
func Diagnose(s *api.Service) string {
	if p := lb.PortsDiffer(s.Declared); p != "" {
		return p
	}
	for _, f := range s.Frontends {
		if f.Status.Error != "" {
			return fmt.Sprintf("%s is not in force: %s", netip.AddrPortFrom(f.Address, f.Port), f.Status.Error)
		}
	}
	serving := 0
	for _, n := range backendsOf(s) {
		serving += n.Serving
	}
	if serving > 0 || !hasPorts(s.Declared) {
		return ""
	}
	var offered []string
	for _, d := range s.Declared {
		if d.Global && d.Shared {
			offered = append(offered, d.Cluster)
		}
	}
	if len(offered) == 0 {
		return "no cluster shares its backends: remove the annotation that says so in one of them"
	}
	return fmt.Sprintf("no backend is ready in %s: look at the pods that its selector finds there", listed(offered))
}

func hasPorts(declared []lb.Service) bool {
	return slices.ContainsFunc(declared, func(d lb.Service) bool { return len(d.Ports) > 0 })
}
