package lb

import (
	"net/netip"
	"slices"
)

// MirrorBackend is a local or remote backend of a mirrored service.
type MirrorBackend struct {
	Backend
	// Down means that its node or cluster has failed.
	Down                        bool
	NodeDrained, ClusterDrained bool
}

// fallback ranks backends as the datapath does. Only a port's lowest rank is used.
func (b *MirrorBackend) fallback() int {
	switch {
	case b.Down || b.Terminating:
		return neverSelected
	case b.NodeDrained:
		return 2
	case b.ClusterDrained:
		return 1
	}
	return 0
}

const neverSelected = 3

// SelectMirrored reports for each backend whether the cluster IP would give it new
// connections, at any port. Unlike the datapath, it has no use for failed backends
// as a last resort. limit says why readers of EndpointSlices balance differently,
// or is "".
func SelectMirrored(view ServiceView, backends []MirrorBackend) (selected []bool, limit string) {
	selected = make([]bool, len(backends))
	preference := view.Preference()
	for _, members := range mirroredPorts(view.local(), backends) {
		best := neverSelected - 1
		for _, i := range members {
			best = min(best, backends[i].fallback())
		}

		var candidates []Candidate
		for _, i := range members {
			b := &backends[i]
			t := &Target{
				Cluster: b.Cluster, Local: b.Cluster == view.Self, Terminating: b.Terminating,
				Drained: b.ClusterDrained,
			}
			CandidateOf(&candidates, t).Count(t, b.fallback() == best, 1)
		}

		used := Decide(preference, WithReadiness(candidates, readiness(view, PortKey{}))).Used()
		if len(used) > 1 && (used[0].Weight > 0 || used[0].Rank != used[len(used)-1].Rank) {
			limit = "EndpointSlices have no weights, so the ready endpoints of all clusters get equal shares"
		}

		for _, i := range members {
			selected[i] = selected[i] || (backends[i].fallback() == best &&
				slices.ContainsFunc(used, func(c ClusterShare) bool { return c.Cluster == backends[i].Cluster }))
		}
	}

	for i, b := range backends {
		if b.Cluster == view.Self && !selected[i] && !b.Down && !b.Terminating && len(b.Ports) > 0 {
			limit = "local pods that are drained or not preferred stay ready in Kubernetes' own EndpointSlices"
		}
	}
	return selected, limit
}

// mirroredPorts returns the backends' indexes for each port of the local service.
// Some readers ignore the service's IP families, so another family counts only if
// there is no other backend. It would otherwise bypass an affinity.
func mirroredPorts(local *Service, backends []MirrorBackend) map[PortKey][]int {
	served := map[PortKey][]int{}
	others := map[PortKey][]int{}
	for i, b := range backends {
		family := FamilyOf(b.Address)
		ports := others
		if slices.ContainsFunc(local.ClusterIPs, func(a netip.Addr) bool { return FamilyOf(a) == family }) {
			ports = served
		}
		for _, p := range b.Ports {
			if slices.ContainsFunc(local.Ports, func(own ServicePort) bool {
				return own.Name == p.Name && own.Protocol == p.Protocol
			}) {
				key := PortKey{Port: p.Name, Protocol: p.Protocol, Family: family}
				ports[key] = append(ports[key], i)
			}
		}
	}

	if len(served) == 0 {
		return others
	}
	return served
}
