package rollback

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"causeway/agent/api"
	"causeway/internal/annotations"
	"causeway/internal/version"
	"causeway/lb"
)

// peerAnnotations is not fatal, because its cause is in another cluster.
var peerAnnotations = Loss{
	Feature: "new annotations of peers' Services",
	Effect:  "they would be ignored here, and clients could be balanced at L4",
	Fix:     "remove them there, or pass --force if this cluster has no clients",
}

// proxiedServices keep working until their node reboots or loses this version's nftables table.
var proxiedServices = Loss{
	Feature: "L7 Services in cni mode beside kube-proxy",
	Effect:  "their requests would time out once a node reboots, or its table inet causeway-l7 is deleted",
	Fix:     "turn off L7 for them, and detach their routes (see docs/use/l7.md)",
}

// CheckBesideKubeProxy adds the Services that [Target] cannot serve in cni mode if kube-proxy runs.
func (all *Losses) CheckBesideKubeProxy(services []api.Service) {
	for _, s := range services {
		if slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool { return f.L7 && !f.Draining }) {
			all.Add(proxiedServices, "Service "+s.Name.Namespace+"/"+cmp.Or(s.Import, s.Name.Name))
		}
	}
}

// CheckServices adds the annotations that are newer than target, on the Services that
// only a cluster's peers declare. One of its agents lists them.
func (all *Losses) CheckServices(target, cluster string, services []api.Service) {
	for _, s := range services {
		if slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Cluster == cluster }) {
			continue // Its own annotations apply.
		}

		for _, d := range s.Declared {
			user := fmt.Sprintf("Service %s/%s of %s", s.Name.Namespace, cmp.Or(s.Import, s.Name.Name), d.Cluster)
			for _, key := range slices.Sorted(maps.Keys(d.Annotations)) {
				a, known := annotations.Lookup(key)
				if d.Global && known && version.After(a.SinceFor(d.Annotations[key]), target) {
					all.Add(peerAnnotations, user+" ("+key+")")
				}
			}
		}
	}
}
