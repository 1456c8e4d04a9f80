package overview

import (
	"fmt"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/lb"
)

// ServedFrom returns the clusters that get the reporting node's new connections
// to a service. It does not know which backends the L7 proxy has ejected.
func ServedFrom(s *api.Service) *api.Serving {
	usable, local := usableClusters(s, false)
	if len(usable) == 0 {
		if usable, _ = usableClusters(s, true); len(usable) > 0 {
			return &api.Serving{Clusters: usable, Reason: "fail open: all backends are quarantined"}
		}
		return &api.Serving{Clusters: []string{}, Reason: "no ready backend"}
	}
	var options lb.L7Options
	for _, f := range s.Frontends {
		switch {
		case f.Outside:
		case f.ServicePort.NodeLocal:
			return &api.Serving{Clusters: []string{f.Cluster}, Reason: "internalTrafficPolicy: Local"}
		default:
			options = l4Options(f.Frontend)
		}
	}
	if len(s.Routes) > 0 {
		options = s.Routes[0].Options
	}
	clusters, reason := prefer(usable, local, options)
	if drained := drainedClusters(s); len(drained) > 0 {
		reason += "; drained: " + strings.Join(drained, ", ")
	}
	return &api.Serving{Clusters: clusters, Reason: reason}
}

// l4Options expresses a frontend's choice of clusters in the terms of L7.
func l4Options(f lb.Frontend) lb.L7Options {
	o := lb.L7Options{Affinity: f.Affinity}
	if f.Split == nil {
		return o
	}
	if f.Split.Nearest {
		return lb.L7Options{Affinity: lb.AffinityNearest}
	}
	for _, c := range f.Split.Clusters {
		if c.Weight > 0 {
			o.Weights = append(o.Weights, lb.ClusterWeight{Cluster: c.Name, Weight: int(c.Weight)})
		} else {
			o.Failover = append(o.Failover, c.Name)
		}
	}
	return o
}

// drainedClusters returns the drained clusters that have backends of a service.
func drainedClusters(s *api.Service) (clusters []string) {
	for _, b := range s.Backends {
		if b.Drained && !slices.Contains(clusters, b.Cluster) {
			clusters = append(clusters, b.Cluster)
		}
	}
	slices.Sort(clusters)
	return clusters
}

// usableClusters also returns the local cluster's name if it is among them.
func usableClusters(s *api.Service, quarantined bool) (clusters []string, local string) {
	for _, b := range s.Backends {
		if b.Quarantined == quarantined && b.Status.Error == "" && !slices.Contains(clusters, b.Cluster) {
			clusters = append(clusters, b.Cluster)
			if b.Local {
				local = b.Cluster
			}
		}
	}
	slices.Sort(clusters)
	return clusters, local
}

func prefer(usable []string, local string, o lb.L7Options) (clusters []string, reason string) {
	var weights []string
	for _, w := range o.Weights {
		if w.Weight > 0 && slices.Contains(usable, w.Cluster) {
			clusters, weights = append(clusters, w.Cluster), append(weights, fmt.Sprintf("%s=%d", w.Cluster, w.Weight))
		}
	}
	first := slices.IndexFunc(o.Failover, func(c string) bool { return slices.Contains(usable, c) })
	remote := slices.DeleteFunc(slices.Clone(usable), func(c string) bool { return c == local })
	switch {
	case len(clusters) > 0:
		return clusters, "weights " + strings.Join(weights, ", ")
	case first == 0:
		return []string{o.Failover[0]}, "first in the failover order"
	case first > 0:
		return []string{o.Failover[first]}, "failover: no ready backend in " + joinNames(o.Failover[:first])
	case len(o.Weights)+len(o.Failover) > 0:
		return usable, "failover: no ready backend in the preferred clusters"
	case (o.Affinity == lb.AffinityLocal || o.Affinity == lb.AffinityNearest) && local != "":
		return []string{local}, string(o.Affinity) + " affinity"
	case o.Affinity == lb.AffinityLocal:
		return usable, "failover: no ready local backend"
	case o.Affinity == lb.AffinityNearest:
		return usable, "failover: the one with the lowest RTT"
	case o.Affinity == lb.AffinityRemote && len(remote) > 0:
		return remote, "remote affinity"
	case o.Affinity == lb.AffinityRemote:
		return usable, "failover: no ready remote backend"
	}
	return usable, "all ready backends"
}
