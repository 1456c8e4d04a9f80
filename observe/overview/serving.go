package overview

import (
	"maps"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/api"
)

// ServedFrom returns the clusters that get the reporting node's new connections
// to a service: to its first port that has backends.
func ServedFrom(s *api.Service) *api.Serving {
	for _, f := range s.Frontends {
		if f.Outside {
			continue
		}
		if f.Serving == nil {
			f.Serving = servingAt(s, &f.Frontend)
		}
		if len(f.Serving.Clusters) > 0 {
			return f.Serving
		}
	}
	var f lb.Frontend
	if len(s.Backends) > 0 && !slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool {
		return f.ServicePort.NodeLocal
	}) {
		f.ServicePort = s.Backends[0].Port // A headless service has no frontends.
	}
	return servingAt(s, &f)
}

// AddShares sets Serving in the frontends of a global service. proxied returns what
// the L7 proxy reports of a port, which includes ejections and latency, or nil.
func AddShares(s *api.Service, proxied func(lb.PortKey) *api.Serving) {
	if !slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global }) {
		return
	}
	byPort := map[lb.PortKey]*api.Serving{}
	for i := range s.Frontends {
		f := &s.Frontends[i]
		if byPort[f.ServicePort] == nil {
			byPort[f.ServicePort] = servingAt(s, &f.Frontend)
		}
		f.Serving = byPort[f.ServicePort]
		if !f.Proxied() || f.Serving.Code == lb.CodeFailOpen {
			continue
		}
		switch report := proxied(f.ServicePort); {
		case report == nil:
		case report.Code == api.CodeUnknown:
			f.Serving = newServing(s, f.Serving.Shares, "unknown: the proxy does not respond", api.CodeUnknown)
		default:
			f.Serving = reportedServing(s, report)
		}
	}
}

// AddRouted adds what a proxy reports of a port that is a route's backend.
func AddRouted(s *api.Service, port lb.PortKey, proxy string, report *api.Serving) {
	s.Routed = append(s.Routed, api.RoutedShares{Port: port, Proxy: proxy, Serving: reportedServing(s, report)})
}

func reportedServing(s *api.Service, report *api.Serving) *api.Serving {
	serving := newServing(s, report.Shares, report.Reason, report.Code)
	serving.Failing = report.Failing
	return serving
}

const failOpen = "fail open: all backends are quarantined"

// servingAt returns the datapath's choice at a frontend. That also applies to an L7
// frontend while no proxy runs.
func servingAt(s *api.Service, f *lb.Frontend) *api.Serving {
	var targets []lb.Target
	far := map[string]bool{}
	for _, b := range s.Backends {
		if b.Port == f.ServicePort && b.Status.Error == "" {
			if !b.Quarantined && !f.ServicePort.Near.Includes(b.Proximity) {
				far[b.Cluster] = true
			}
			b.Proximity = lb.Anywhere // The datapath uses all targets of a subset.
			targets = append(targets, b.Target)
		}
	}
	candidates, failsOpen := lb.Candidates(targets)
	split := f.Split
	if failsOpen {
		split = nil
	}
	d := lb.Decide(split.Preference(f.Affinity), candidates)
	shares := map[string]float64{}
	reason := d.Reason()
	code := d.Code()
	for _, c := range d.Used() {
		shares[c.Cluster] = c.Share
	}
	switch {
	case len(shares) == 0:
	case failsOpen:
		reason = failOpen
		code = lb.CodeFailOpen
	case f.ServicePort.NodeLocal && slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.ExternalLocal }):
		reason = "traffic policy Local"
		code = ""
	case f.ServicePort.NodeLocal:
		reason = "internalTrafficPolicy: Local"
		code = ""
	case split != nil && split.Reason != "":
		reason = split.Reason
		code = split.Code
	case !slices.ContainsFunc(d.Used(), func(c lb.ClusterShare) bool { return far[c.Cluster] }):
		reason = d.ReasonWithin(f.ServicePort.Near)
	}
	return newServing(s, shares, reason, code)
}

func newServing(s *api.Service, shares map[string]float64, reason, code string) *api.Serving {
	if drained := drainedClusters(s); len(drained) > 0 {
		reason += "; drained: " + strings.Join(drained, ", ")
	}
	clusters := slices.AppendSeq([]string{}, maps.Keys(shares))
	slices.Sort(clusters)
	return &api.Serving{Clusters: clusters, Shares: shares, Reason: reason, Code: code}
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
