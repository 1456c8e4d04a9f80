package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"causeway/lb"
	"causeway/observe/api"
)

// A proxy's report covers all of its ports, so it is read often only during a failure.
// Failed health checks show only in the report, and are found at the slow rate.
const (
	proxyInterval     = 2 * time.Second
	idleProxyInterval = 15 * time.Second
)

// proxiesDue reports whether the proxies should be asked now.
func (r *Recorder) proxiesDue() bool {
	age := time.Since(r.polled)
	if age < proxyInterval || age >= idleProxyInterval {
		return age >= proxyInterval
	}
	return r.proxies.Failing() || slices.ContainsFunc(r.Services(), func(e api.Event) bool { return e.ByProxy })
}

// applyProxy takes out the clusters that the proxy avoids although their pods are ready.
// to is nil unless the proxy has failed over.
func (f *serviceFacts) applyProxy(to []string) {
	if to == nil {
		return
	}

	for i := range f.supplies {
		s := &f.supplies[i]
		if slices.Contains(f.to, s.Cluster) && !slices.Contains(to, s.Cluster) {
			s.Ready = 0
			s.why = api.LostFailing
			s.evident = true
			f.byProxy = true
		}
	}
	if f.byProxy {
		f.to = to
	}
}

// pollProxies keeps the reports in which a proxy has failed over, and marks the Services
// whose reports have changed.
func (r *Recorder) pollProxies() {
	reports := r.proxies.Shares()
	maps.DeleteFunc(reports, func(_ lb.PortKey, s *api.Serving) bool {
		return s.Code != lb.CodeFailover && len(s.Failing) == 0
	})

	before := r.proxied
	r.proxied = map[lb.Name][]string{}
	byText := func(a, b lb.PortKey) int { return cmp.Compare(a.String(), b.String()) }
	for _, port := range slices.SortedFunc(maps.Keys(reports), byText) {
		if r.proxied[port.Service] == nil {
			r.proxied[port.Service] = workingClusters(reports[port])
		}
	}

	for _, names := range []map[lb.Name][]string{before, r.proxied} {
		for name := range names {
			was := before[name]
			is := r.proxied[name]
			if (was == nil) != (is == nil) || !slices.Equal(was, is) {
				r.dirty[name] = struct{}{}
			}
		}
	}
}

// workingClusters lists those that a proxy uses, and is never nil. A failing cluster keeps a
// small share, from which the proxy learns of its repair.
func workingClusters(report *api.Serving) []string {
	working := []string{}
	for _, cluster := range slices.Sorted(maps.Keys(report.Shares)) {
		if !slices.Contains(report.Failing, cluster) {
			working = append(working, cluster)
		}
	}
	return working
}
