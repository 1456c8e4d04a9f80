package lb

import "slices"

// ParseDistribution returns the narrowest subset of backends that a Service's
// trafficDistribution prefers. An unknown value prefers none.
func ParseDistribution(value string) Near {
	switch value {
	case "PreferSameNode":
		return SameNode
	case "PreferSameZone", "PreferClose":
		return SameZone
	}
	return Anywhere
}

// DistributionOf returns the view's Distribution. It has the same source as the
// annotations.
func DistributionOf(v ServiceView) Near {
	s := v.governing()
	if s == nil {
		return Anywhere
	}
	if _, derived := s.DerivedOf(); derived {
		return ParseDistribution(importOf(v.participants()).TrafficDistribution)
	}
	return ParseDistribution(s.TrafficDistribution)
}

// Includes reports whether the subset has a target with this Proximity.
func (n Near) Includes(proximity Near) bool {
	return n == Anywhere || n == proximity || proximity == SameNode
}

func narrower(a, b Near) Near {
	if a.Includes(b) {
		return b
	}
	return a
}

// ReadyIn returns the number of ready backends in a subset.
func (c *Candidate) ReadyIn(subset Near) int {
	switch subset {
	case SameNode:
		return c.OnNode
	case SameZone:
		return c.InZone
	}
	return c.Ready
}

// narrow sets Near for the clusters of one rank. It is the same for all, unless
// weights fix their shares.
//
// Retries leave a subset once they have tried all of it. Connections to an L7 port ignore zones
// while no proxy runs. If only peers with an export scope have backends in the zone, connections
// also use the other clusters, because some pods may not reach those peers.
func narrow(level []*ClusterShare) {
	narrowest := Anywhere
	for _, c := range level {
		if c.OnNode > 0 {
			c.Near = SameNode
		} else if c.InZone > 0 {
			c.Near = SameZone
		}
		narrowest = narrower(narrowest, c.Near)
	}

	for _, c := range level {
		if c.Weight == 0 {
			c.Near = narrowest
		}
	}
}

// Subsets holds the part of each cluster's backends that a port's connections use.
// Missing clusters contribute all.
type Subsets map[string]Near

// Subsets omits the ranks that get no traffic. So when a zone loses its last
// backend, the frontends move to the whole port, which is already complete.
//
// scoped holds the peers that some pods may not reach. The datapath replaces such a
// pod's backend with another of the subset, so those peers exclude no other cluster.
func (d Decision) Subsets(scoped map[string]bool) Subsets {
	subsets := Subsets{}
	used := d.Used()
	servesAll := slices.ContainsFunc(used, func(c ClusterShare) bool { return !scoped[c.Cluster] })
	for _, c := range d.Clusters {
		if c.Share == 0 && !servesAll {
			continue
		}
		if c.Near != Anywhere && slices.ContainsFunc(used, func(u ClusterShare) bool { return u.Rank == c.Rank }) {
			subsets[c.Cluster] = c.Near
		}
	}
	return subsets
}

// zonal reports whether the view's Subsets apply in place of its Near.
func (v ServiceView) zonal() bool { return v.Distribution != Anywhere && v.governing().Global }

// near returns the subset of a whole port that its frontends lead to. The proxy
// applies a Distribution itself, so that it can leave an unhealthy zone.
func (v ServiceView) near(port PortKey, proxied bool) (near Near) {
	if !v.zonal() {
		return v.Near[port]
	}
	if proxied {
		return Anywhere
	}
	for _, subset := range v.Subsets[port] {
		near = narrower(near, subset)
	}
	return near
}

// proximity returns [Target.Proximity]. Hints name zones as one cluster does, so they
// are not exported, and backends without them go by their nodes.
func proximity(v ServiceView, b *Backend) Near {
	if v.Distribution == Anywhere {
		return Anywhere
	}

	hinted := v.hinted(b.Hints)
	onNode := hinted&hintsNode != 0
	inZone := hinted&hintsZone != 0
	if b.Hints == nil && v.zonal() {
		onNode = v.Distribution == SameNode && b.Cluster == v.Self && b.Node == v.Node
		inZone = v.InZone != nil && v.InZone(b.Cluster, b.Node)
	}

	switch {
	case onNode:
		return SameNode
	case inZone:
		return SameZone
	}
	return Anywhere
}

// nearParts returns the [Near] subsets that a target belongs to: those that it is
// near enough for, and the one in use unless that excludes it. Hints alone exclude
// no remote backend.
func nearParts(v *ServiceView, t *Target) (parts []Near) {
	inUse := v.near(t.Port, false)
	if !v.zonal() {
		if !t.Local && inUse != Anywhere {
			return []Near{inUse}
		}
		return t.Hinted.near()
	}

	for _, part := range []Near{SameNode, SameZone} {
		if part.Includes(t.Proximity) || (part == inUse && v.Subsets[t.Port][t.Cluster].Includes(t.Proximity)) {
			parts = append(parts, part)
		}
	}
	return parts
}
