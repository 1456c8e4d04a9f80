package watch

import (
	"strings"

	"causeway/lb"
)

// This file chooses the hostnames of remote backends in cluster DNS.

// withoutOwnNames clears the hostnames of remote endpoints that a local backend also has, so
// that db-0.db always resolves to the local db-0. That must also hold while the local pod
// restarts, so pass the result as before in the next call. The name in such an endpoint's
// targetRef gets the suffix -CLUSTER.
func withoutOwnNames(endpoints []mirrorEndpoint, own []lb.Backend, before map[string]bool) (taken map[string]bool) {
	ours := map[string]bool{}
	for _, b := range own {
		ours[b.Hostname] = true
	}
	taken = map[string]bool{}
	for i, e := range endpoints {
		if e.Hostname != "" && (ours[e.Hostname] || before[e.Hostname]) {
			taken[e.Hostname], endpoints[i].Hostname = true, ""
			if e.Endpoint != "" { // CoreDNS's endpoint_pod_names falls back to the pod's name.
				endpoints[i].Endpoint += "-" + e.Cluster
			}
		}
	}
	return taken
}

// importedName returns a backend's name in clusterset.local. Without a
// hostname, cluster DNS derives one from the address. An alias IP would give a
// different name in each cluster, so the real IP is used.
func importedName(b lb.Backend) string {
	if b.Hostname != "" || !b.Real.IsValid() {
		return b.Hostname
	}
	name := strings.NewReplacer(".", "-", ":", "-").Replace(b.Real.String())
	if strings.HasSuffix(name, "-") {
		name += "0"
	}
	return strings.TrimLeft(name, "-") // a DNS label cannot start or end with "-"
}
