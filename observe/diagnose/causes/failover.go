package causes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
)

const failingFix = "check the application's logs and its latest rollout there"

// checkFailover says why requests have or have not left a cluster that fails them. The
// queried node's proxies know that best, but the clients may be on other nodes.
func (d *diagnosis) checkFailover() {
	if d.Service == nil || !slices.ContainsFunc(d.Service.Declared, func(s lb.Service) bool { return s.Global }) {
		return
	}

	var reports []*api.Serving
	for _, f := range d.Service.Frontends {
		reports = append(reports, f.Serving)
	}
	for _, r := range d.Service.Routed {
		reports = append(reports, r.Serving)
	}
	for _, r := range reports {
		if r != nil && len(r.Failing) > 0 {
			d.state(ClusterFailing, Degraded, independent, d.subject, "requests go to "+r.String(), failingFix)
			return
		}
	}

	results := d.resultsByCluster()
	for _, cluster := range slices.Sorted(maps.Keys(results)) {
		if !results[cluster].isFailing() {
			continue
		}
		if text, fix := d.explainFailing(cluster, results); text != "" {
			d.state(ClusterFailing, Degraded, independent, d.subject, text, fix)
		}
	}
}

// clusterResults has a cluster's recent attempts, sorted by time.
type clusterResults []*attempt

// lastResults is how many of them say how a cluster is doing now.
const lastResults = 8

// isFailing reports whether most of the latest attempts have failed, and not just those
// of one client or for one path.
func (r clusterResults) isFailing() bool {
	last := r[max(0, len(r)-lastResults):]
	failed := slices.DeleteFunc(slices.Clone(last), func(a *attempt) bool { return a.failure == "" })
	if len(failed) < flow.MinFailures || 4*len(failed) < 3*len(last) {
		return false
	}

	// The others may be much rarer than the failures.
	const recent = 5 * time.Second
	since := last[len(last)-1].at.Add(-recent)
	confined := func(key func(*attempt) string) bool {
		culprit := key(failed[0])
		served := false
		for _, a := range r {
			if a.at.After(since) && key(a) != culprit {
				served = a.failure == "" // The latest decides.
			}
		}
		return served
	}
	return !confined(func(a *attempt) string { return a.from.IP.String() }) && !confined(requestText)
}

// onlyMoves reports whether each failure was a SYN that went on to another backend.
func (r clusterResults) onlyMoves() bool {
	return !slices.ContainsFunc(r, func(a *attempt) bool {
		moved := a.connection != nil && a.connection.Moved()
		return a.failure != "" && !moved
	})
}

// resultsByCluster returns the requests and the unproxied connections that a backend has
// served or failed.
func (d *diagnosis) resultsByCluster() map[string]clusterResults {
	blamed := []outcome.Failure{
		"", outcome.FailureHTTP, outcome.FailureGRPC, outcome.FailureAbandoned, outcome.FailureTruncated, outcome.FailureRefused,
		outcome.FailureReset,
	}
	proxied := slices.ContainsFunc(d.attempts, func(a *attempt) bool { return a.record.Request != nil })

	results := map[string]clusterResults{}
	for _, a := range d.attempts {
		_, chosen := a.backend()
		comparable := (a.record.Request != nil) == proxied && a.record.DNS == nil
		if chosen && comparable && a.to.Cluster != "" && d.Now.Sub(a.at) < activeWindow &&
			slices.Contains(blamed, a.failure) && !d.foundTableFull(a) {
			results[a.to.Cluster] = append(results[a.to.Cluster], a)
		}
	}
	return results
}

// explainFailing returns "" if no other cluster could matter.
func (d *diagnosis) explainFailing(cluster string, all map[string]clusterResults) (text, fix string) {
	last := all[cluster][len(all[cluster])-1]
	var serving, failing []string
	for other, results := range all {
		switch {
		case other == cluster:
		case results.isFailing():
			failing = append(failing, other)
		case hasMoved(all[cluster], results):
			serving = append(serving, other)
		}
	}

	// The clients' own cluster decides, if it declares the Service.
	view := lb.ServiceView{Declared: d.Service.Declared}
	settings := cmp.Or(view.Of(last.from.Cluster), view.Of(cluster), new(lb.Service)).Annotations
	others := slices.ContainsFunc(d.Service.Backends, func(b api.Backend) bool {
		return b.Cluster != cluster && !b.Quarantined
	})
	excluded := slices.ContainsFunc(d.Service.Declared, func(s lb.Service) bool {
		return s.Shared && len(d.Service.Frontends) > 0 && d.Service.Frontends[0].Excluded.Has(s.ClusterID)
	})

	stays := cluster + " fails most requests, and they stay there because "
	switch {
	case len(serving) > 0:
		return fmt.Sprintf("%s fails most requests, so they have moved to %s", cluster, list(serving)), failingFix
	case len(failing) > 0 && cluster < slices.Min(failing):
		return stays + "they fail in " + list(failing) + " too", "check what the clusters share, and the requests themselves"
	case len(failing) > 0:
		return "", ""
	case !others && excluded:
		return stays + lb.AnnotationOnlyClusters + " admits no other cluster with a ready backend", failingFix
	case !others:
		return "", ""
	case all[cluster].onlyMoves():
		return cluster + " refuses most connections, so they move to other backends", failingFix
	case settings[lb.AnnotationFailoverStrict] == "true":
		return stays + "of " + lb.AnnotationFailoverStrict,
			"to fail over, make its pods unready, or change " + lb.AnnotationFailover + " in every cluster"
	case last.record.Request == nil && settings[lb.AnnotationL7] != "enabled":
		return cluster + " fails most connections, and keeps its share because its pods are ready",
			"give the pods a readiness probe, or set " + lb.AnnotationL7 + ": enabled, which fails over by results"
	case settings[lb.AnnotationL7OutlierFailures] == "0":
		return stays + lb.AnnotationL7OutlierFailures + ` is "0"`, "remove that annotation to fail over by results"
	case !weighsOthers(settings, cluster):
		return stays + lb.AnnotationClusters + " gives no other cluster a weight", "give one a weight of at least 1"
	}
	return "", ""
}

// hasMoved reports whether the clients of a failing cluster now mostly use another.
func hasMoved(from, to clusterResults) bool {
	clients := map[flow.Vertex]bool{}
	for _, a := range from {
		clients[a.from.Vertex()] = clients[a.from.Vertex()] || a.failure != ""
	}

	const recent = 3 * time.Second
	since := to[len(to)-1].at.Add(-recent)
	lead := 0
	for _, a := range to {
		if a.at.After(since) && a.failure == "" && clients[a.from.Vertex()] {
			lead++
		}
	}
	for _, a := range from {
		if a.at.After(since) {
			lead -= 16 // Trials are rarer than that, and shares by weight or size are not.
		}
	}
	return lead > 0 && to[len(to)-1].record.Request != nil
}

// weighsOthers reports whether weights leave any cluster but one in use.
func weighsOthers(settings map[string]string, cluster string) bool {
	options, _ := lb.ParseAnnotations(map[string]string{
		lb.AnnotationL7: "enabled", lb.AnnotationClusters: settings[lb.AnnotationClusters],
	})
	weights := options.Route.Weights
	return len(weights) == 0 ||
		slices.ContainsFunc(weights, func(w lb.ClusterWeight) bool { return w.Cluster != cluster && w.Weight > 0 })
}
