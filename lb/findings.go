package lb

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"causeway/internal/l4"
	"causeway/internal/validate"
)

// NoHealthyBackend returns a message if no cluster has a backend of a global
// service that local clients can use for new connections. It returns "" if one
// exists, if the service is not global in the local cluster, or if it has no
// ports. It reads the service's targets only up to the first healthy one.
func NoHealthyBackend(view ServiceView, targets iter.Seq[Target]) string {
	local := view.local()
	if local == nil || !local.Global || len(local.Ports) == 0 {
		return ""
	}

	for t := range targets {
		if !t.Terminating && !t.Quarantined {
			return ""
		}
	}

	if withheld := view.Withheld(); len(withheld) > 0 {
		return withheld[0].String()
	}
	if s := view.Boundary.Selector; s != "" {
		return fmt.Sprintf("no cluster within %s: %s has a healthy backend",
			AnnotationOnlyClusters, validate.Quote(string(s)))
	}

	var clusters []string
	for _, s := range byID(view.participants()) {
		if s.Cluster == view.Self || s.Shared {
			clusters = append(clusters, s.Cluster)
		}
	}

	if len(clusters) == 1 {
		return fmt.Sprintf("cluster %s has no healthy backend, and no other cluster shares any",
			clusters[0])
	}
	return fmt.Sprintf("none of the clusters %s has a healthy backend",
		strings.Join(clusters, ", "))
}

// Conflicts returns a message for each disagreement between clusters that
// breaks part of a global service: a named port with different protocols or
// numbers, an unnamed port with different numbers, or one number used for
// different ports. Per-cluster settings such as affinity never conflict. The
// result is empty unless the service is global in the local cluster. refused
// must come from [Resolve] with a nil guard.
func Conflicts(view ServiceView, refused []Refusal) []string {
	local := view.local()
	if local == nil || !local.Global {
		return nil
	}

	declared := byID(view.participants())
	var conflicts []string
	if differ := PortsDiffer(view.Declared); differ != "" {
		conflicts = append(conflicts, differ)
	}

	type declaration struct {
		cluster string
		port    ServicePort
	}
	first := map[string]declaration{}
	for _, s := range declared {
		for _, p := range s.Ports {
			if p.Name == "" && len(s.Ports) > 1 {
				continue // identified by its number
			}
			before, known := first[p.Name]
			switch {
			case !known:
				first[p.Name] = declaration{s.Cluster, p}
			case before.cluster != s.Cluster && (before.port.Protocol != p.Protocol || before.port.Port != p.Port):
				conflicts = append(conflicts,
					fmt.Sprintf("%s is %d/%s in cluster %s and %d/%s in cluster %s%s", portTitle(p),
						before.port.Port, before.port.Protocol, before.cluster, p.Port, p.Protocol,
						s.Cluster, unmerged(before.port, p)))
			}
		}
	}

	for _, r := range refused {
		if slices.ContainsFunc(declared, func(s *Service) bool { return slices.Contains(s.ClusterIPs, r.Address) }) {
			conflicts = append(conflicts, fmt.Sprintf("port %s has no frontend: %s",
				r.ServicePort.Port, r.Reason))
		}
	}
	return conflicts
}

// participants returns the declarations that are merged into the service in the
// local cluster.
func (v ServiceView) participants() []*Service {
	var declared []*Service
	for i := range v.Declared {
		if v.merged(&v.Declared[i]) {
			declared = append(declared, &v.Declared[i])
		}
	}
	return declared
}

func portTitle(p ServicePort) string {
	if p.Name == "" {
		return "the unnamed port"
	}
	return "port " + p.Name
}

// unmerged returns a message suffix if [Targets] treats a and b as different
// ports, and "" otherwise.
func unmerged(a, b ServicePort) string {
	if a.Protocol != b.Protocol || a.Name == "" {
		return ", so they do not share backends"
	}
	return ""
}

// PortsDiffer describes a port that two clusters name differently. Ports are
// matched by name, so the clusters do not share that port's backends.
func PortsDiffer(declared []Service) string {
	type port struct {
		protocol l4.Protocol
		number   uint16
	}
	type namedIn struct{ name, key, cluster string }
	names := map[port]namedIn{}
	for _, d := range declared {
		if !d.Global {
			continue
		}
		for _, p := range d.Ports {
			at := port{p.Protocol, p.Port}
			if before, ok := names[at]; !ok {
				names[at] = namedIn{p.Name, p.key(), d.Cluster}
			} else if before.key != p.key() && before.cluster != d.Cluster {
				return fmt.Sprintf(
					"port %d %s in %s and %s in %s, so they don't share its backends: give it the same name in both",
					p.Port, nameClause(before.name), before.cluster, nameClause(p.Name), d.Cluster)
			}
		}
	}
	return ""
}

func nameClause(name string) string {
	if name == "" {
		return "has no name"
	}
	return "is named " + strconv.Quote(name)
}
