package history

import (
	"maps"
	"slices"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// minServed is the number of successes that show a cluster to work again.
const minServed = 3

// finding is a proxy's verdict that some clusters fail a Service.
//
// A report that lacks the verdict proves nothing: a new proxy has yet to reach it, an idle
// one forgets it, and an ejection ends by itself. So only successes clear a cluster. A
// finding with neither those nor a confirmation becomes outdated.
type finding struct {
	// source is zero in a finding of the previous agent, until a proxy repeats it.
	source   source
	suspects map[string]*suspect
	// to lists the clusters that get the requests instead.
	to []string
	// confirmed is when a proxy last repeated the verdict, and witnessed when it last had
	// requests or health checks to base that on.
	confirmed, witnessed time.Time
	outdated             bool

	// counted has each source's counters in its last report.
	counted map[source]counters
}

// suspect is a cluster that has been found failing.
type suspect struct {
	// checkedBy is the start of the proxy whose health checks its backends fail, or zero.
	checkedBy time.Time
	// served counts its successes since it last failed a notable share of its requests.
	served uint64
}

// counters has the numbers of a source's backends at one time.
type counters struct {
	at, started time.Time
	backends    map[lb.TargetKey]results
}

type results struct{ requests, failures uint64 }

// newFinding returns the verdict of the first source that has a current one, or nil.
func newFinding(readings []reading, now time.Time) *finding {
	for _, one := range slices.SortedFunc(slices.Values(readings), compareSources) {
		if failing := avoided(one.PortStatus); one.witnesses(failing) {
			f := &finding{source: one.source, suspects: map[string]*suspect{}, counted: map[source]counters{}}
			f.update([]reading{one}, now)
			return f
		}
	}
	return nil
}

// restoredFinding returns the finding behind a saved condition, or nil.
func restoredFinding(c condition) *finding {
	f := &finding{suspects: map[string]*suspect{}, to: c.To, outdated: len(c.Doubted) > 0, counted: map[source]counters{}}
	for _, cluster := range c.Doubted {
		f.suspects[cluster] = &suspect{}
	}
	for _, lost := range c.Lost {
		if lost.Why == api.LostFailing {
			f.suspects[lost.Cluster] = &suspect{}
		}
	}

	if len(f.suspects) == 0 {
		return nil
	}
	return f
}

// inherited reports whether only the previous agent vouches for the finding.
func (f *finding) inherited() bool { return f.source == source{} }

// update takes the readings of the Service's sources. Those of a silent proxy are missing.
//
// A cluster has recovered once the proxy no longer avoids it and minServed requests have
// succeeded with at most 5% failing, or one health check has passed. A finding becomes
// outdated after maxAge with neither a recovery nor a confirmation. A proxy stops confirming
// it after 2 minutes without requests. Proxies are polled, so a finding may be dated up to
// 15 s late, or 30 s if the proxy was slow.
func (f *finding) update(readings []reading, now time.Time) {
	for _, one := range slices.SortedFunc(slices.Values(readings), compareSources) {
		if f.inherited() || f.source == one.source {
			f.take(one, now)
		}
	}

	if now.Sub(f.confirmed) > maxAge {
		f.outdated = true
	}
}

func (f *finding) take(one reading, now time.Time) {
	failing := avoided(one.PortStatus)
	f.countSuccesses(one, now)
	cleared := f.clear(one, failing)

	witnessed := one.witnesses(failing)
	if witnessed && !f.outdated {
		f.witnessed = now
		for _, cluster := range failing {
			f.accuse(one, cluster)
		}
	}
	if slices.ContainsFunc(failing, func(cluster string) bool { return f.suspects[cluster] != nil }) {
		f.source = one.source
		f.confirmed = now
	}

	// The shares of a proxy that has no verdict yet say nothing about where requests work.
	if witnessed || cleared {
		f.to = slices.DeleteFunc(slices.Sorted(maps.Keys(one.Shares)), func(cluster string) bool {
			return one.Shares[cluster] == 0 || f.suspects[cluster] != nil
		})
	}
}

func (f *finding) accuse(one reading, cluster string) {
	if f.suspects[cluster] == nil {
		f.suspects[cluster] = &suspect{}
	}
	if allBackends(one.PortStatus, cluster, failsChecks) {
		f.suspects[cluster].checkedBy = one.started
	}
}

// clear drops the suspects that work again, and reports whether there are any.
func (f *finding) clear(one reading, failing []string) bool {
	before := len(f.suspects)
	maps.DeleteFunc(f.suspects, func(cluster string, s *suspect) bool {
		// A new proxy takes backends to be healthy until it has checked them.
		passes := s.checkedBy.Equal(one.started) && slices.ContainsFunc(one.Backends, func(b state.BackendStatus) bool {
			return b.Cluster == cluster && !b.Quarantined && !failsChecks(b)
		})
		return !slices.Contains(failing, cluster) && (passes || s.served >= minServed)
	})
	return len(f.suspects) < before
}

// countSuccesses adds what the suspects have served since the source's previous report.
func (f *finding) countSuccesses(one reading, now time.Time) {
	last := f.counted[one.source]
	next := counters{at: now, started: one.started, backends: map[lb.TargetKey]results{}}
	added := map[string]results{}
	for _, b := range one.Backends {
		next.backends[b.TargetKey] = results{b.Requests, b.Failures}

		was := last.backends[b.TargetKey]
		if b.Requests < was.requests || b.Failures < was.failures {
			was = results{} // Another pod has its address.
		}
		sum := added[b.Cluster]
		added[b.Cluster] = results{sum.requests + b.Requests - was.requests, sum.failures + b.Failures - was.failures}
	}
	f.counted[one.source] = next

	comparable := last.started.Equal(one.started) && now.Sub(last.at) <= maxAge
	for cluster, s := range f.suspects {
		sum := added[cluster]
		stillFails := allBackends(one.PortStatus, cluster, func(b state.BackendStatus) bool { return b.Failing })
		if !comparable || stillFails || float64(sum.failures) > flow.FailingRatio*float64(sum.requests) {
			s.served = 0
		} else {
			s.served += sum.requests - sum.failures
		}
	}
}

// witnesses reports whether a verdict rests on something recent. Without requests, a proxy
// keeps one for minutes, whatever has become of the backends.
func (one reading) witnesses(failing []string) bool {
	return slices.ContainsFunc(failing, func(cluster string) bool {
		return one.busy || allBackends(one.PortStatus, cluster, failsChecks)
	})
}

// avoided lists the clusters that a proxy finds failing although they have backends in
// service. Such a cluster may keep a small share, from which the proxy learns of its repair.
func avoided(p *state.PortStatus) (clusters []string) {
	if p.Code != lb.CodeFailover && len(p.Failing) == 0 {
		return nil
	}

	unusable := func(b state.BackendStatus) bool { return b.Unhealthy || b.Ejected }
	seen := map[string]bool{}
	for _, b := range p.Backends {
		if b.Quarantined || seen[b.Cluster] {
			continue
		}
		seen[b.Cluster] = true

		if slices.Contains(p.Failing, b.Cluster) || (p.Shares[b.Cluster] == 0 && allBackends(p, b.Cluster, unusable)) {
			clusters = append(clusters, b.Cluster)
		}
	}
	return clusters
}

func failsChecks(b state.BackendStatus) bool { return b.Unhealthy }

// allBackends reports whether a cluster has backends in service, and all meet a condition.
func allBackends(p *state.PortStatus, cluster string, meets func(state.BackendStatus) bool) (all bool) {
	for _, b := range p.Backends {
		if b.Cluster != cluster || b.Quarantined || b.Terminating {
			continue
		}
		if !meets(b) {
			return false
		}
		all = true
	}
	return all
}
