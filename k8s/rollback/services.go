package rollback

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"causeway/internal/annotations"
	"causeway/lb"
	"causeway/observe/api"
)

// peerAnnotations is not fatal, because its cause is in another cluster.
var peerAnnotations = Loss{
	Feature: "new annotations of peers' Services",
	Effect:  "they would be ignored here, and clients could be balanced at L4",
	Fix:     "remove them there, or pass --force if this cluster has no clients",
}

// CheckServices adds the annotations that the previous version lacks, on the Services that
// only a cluster's peers declare. One of its agents lists them.
func (all *Losses) CheckServices(cluster string, services []api.Service) {
	for _, s := range services {
		if slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Cluster == cluster }) {
			continue // Its own annotations apply.
		}

		for _, d := range s.Declared {
			user := fmt.Sprintf("Service %s/%s of %s", s.Name.Namespace, cmp.Or(s.Import, s.Name.Name), d.Cluster)
			for _, key := range slices.Sorted(maps.Keys(d.Annotations)) {
				a, known := annotations.Lookup(key)
				if d.Global && known && isNew(a.SinceFor(d.Annotations[key])) {
					all.Add(peerAnnotations, user+" ("+key+")")
				}
			}
		}
	}
}
