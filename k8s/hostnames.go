package k8s

import (
	"strings"

	"causeway/lb"
)

// The names that other clusters' backends have below a Service's, in cluster DNS.

// withoutOwnNames takes those hostnames from other clusters' endpoints that this
// cluster's backends have: db-0.db has to stay this cluster's db-0. That holds while
// it is restarted too, so it returns the names to give it the next time.
func withoutOwnNames(endpoints []mirrorEndpoint, own []lb.Backend, before map[string]bool) (taken map[string]bool) {
	ours := map[string]bool{}
	for _, b := range own {
		ours[b.Hostname] = true
	}
	taken = map[string]bool{}
	for i, e := range endpoints {
		if e.Hostname != "" && (ours[e.Hostname] || before[e.Hostname]) {
			taken[e.Hostname], endpoints[i].Hostname = true, ""
		}
	}
	return taken
}

// importedName returns a backend's name in clusterset.local. Cluster DNS makes one
// of the address where there is none; made of a local name it would differ from
// cluster to cluster.
func importedName(b lb.Backend) string {
	if b.Hostname != "" || !b.Real.IsValid() {
		return b.Hostname
	}
	name := strings.NewReplacer(".", "-", ":", "-").Replace(b.Real.String())
	if strings.HasSuffix(name, "-") {
		name += "0"
	}
	return strings.TrimLeft(name, "-") // a label neither begins nor ends with one
}
