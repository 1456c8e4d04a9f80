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

// Neither is fatal, because their causes are in other clusters.
var (
	peerControls = Loss{
		Feature: "peers' backends with an access control",
		Effect:  "this cluster would no longer use them, on any port of the Service",
		Fix:     "roll those clusters back first, or run backends here and pass --force",
	}
	peerAnnotations = Loss{
		Feature: "new annotations of peers' Services",
		Effect:  "they would be ignored here, so clients could use backends outside a boundary, or be balanced at L4",
		Fix:     "remove them there, or pass --force if this cluster has no clients",
	}
)

// CheckServices adds what a cluster uses of its peers' Services, as one of its
// agents lists them.
func (all *Losses) CheckServices(cluster string, services []api.Service) {
	for _, s := range services {
		local := slices.IndexFunc(s.Declared, func(d lb.Service) bool { return d.Cluster == cluster })
		for _, d := range s.Declared {
			if d.Cluster == cluster || !d.Global || local >= 0 && !s.Declared[local].Global {
				continue
			}
			user := fmt.Sprintf("Service %s/%s of %s", s.Name.Namespace, cmp.Or(s.Import, s.Name.Name), d.Cluster)
			if d.Shared && d.HasControls() && withheldPorts(s, d.Cluster) < len(d.Ports) {
				all.Add(peerControls, user)
			}
			if local >= 0 { // Its own annotations apply.
				continue
			}
			for _, key := range slices.Sorted(maps.Keys(d.Annotations)) {
				if a, known := annotations.Lookup(key); known && version.After(a.SinceFor(d.Annotations[key]), Target) {
					all.Add(peerAnnotations, user+" ("+key+")")
				}
			}
		}
	}
}

func withheldPorts(s api.Service, cluster string) (n int) {
	for _, w := range s.Withheld {
		if w.Cluster == cluster {
			n++
		}
	}
	return n
}
