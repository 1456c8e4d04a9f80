package history

import (
	"cmp"
	"slices"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/observe/api"
)

// A proxy's report covers all of its ports, so it is read often only during a failure.
// Failed health checks show only in the report, and are found at the slow rate.
const (
	proxyInterval     = 2 * time.Second
	idleProxyInterval = 15 * time.Second
	// maxAge is how long an answer counts. After that, what it said is unknown.
	maxAge = 30 * time.Second
)

// Proxies reports on the node's proxies.
type Proxies struct {
	// Report asks the gateway's proxy or the pods' for its ports, and for its start, which
	// tells it from its successor. Both are zero if no such proxy runs.
	Report func(gateway bool) (ports []state.PortStatus, started time.Time, err error)
	// Failing reports cheaply whether one finds a cluster failing its requests.
	Failing func() bool
}

// source is a port in one of the two proxies.
type source struct {
	gateway bool
	port    lb.PortKey
}

// answer is what is kept of a proxy's last report.
type answer struct {
	at, started time.Time
	// requests counts each port's, so that the next report shows which have traffic.
	requests map[lb.PortKey]uint64
}

// reading is a source's part of a report.
type reading struct {
	source
	*state.PortStatus
	started time.Time
	// busy means that it has had requests since the previous report, which was recent.
	busy bool
}

// proxiesDue reports whether the proxies should be asked now.
func (r *Recorder) proxiesDue() bool {
	age := time.Since(r.polled)
	if age < proxyInterval || age >= idleProxyInterval {
		return age >= proxyInterval
	}

	for _, f := range r.findings {
		if !f.outdated {
			return true
		}
	}
	return r.unanswered || r.proxies.Failing()
}

// pollProxies updates the findings, and marks the Services that have or had one.
func (r *Recorder) pollProxies() {
	r.unanswered = false
	byService := map[lb.Name][]reading{}
	for _, one := range slices.Concat(r.readProxy(false), r.readProxy(true)) {
		name := one.port.Service
		if r.findings[name] != nil || len(avoided(one.PortStatus)) > 0 {
			byService[name] = append(byService[name], one)
		}
	}

	now := r.cfg.Now()
	for name, f := range r.findings {
		r.dirty[name] = struct{}{}
		f.update(byService[name], now)
		if len(f.suspects) == 0 {
			delete(r.findings, name)
		}
	}

	for name, readings := range byService {
		if f := r.findings[name]; f != nil && !f.outdated {
			continue
		}
		if f := newFinding(readings, now); f != nil {
			r.findings[name] = f
			r.dirty[name] = struct{}{}
		}
	}
}

// readProxy returns nothing for a proxy that does not answer, so that its findings age.
func (r *Recorder) readProxy(gateway bool) (readings []reading) {
	ports, started, err := r.proxies.Report(gateway)
	if err != nil {
		r.unanswered = true
		return nil
	}

	// Counters begin at zero, so a proxy's start is as good as a report.
	last := r.answers[gateway]
	if !started.Equal(last.started) {
		last = answer{at: started}
	}
	recent := time.Since(last.at) <= maxAge

	next := answer{at: time.Now(), started: started, requests: make(map[lb.PortKey]uint64, len(ports))}
	for i := range ports {
		p := &ports[i]
		port := p.Route.Port
		next.requests[port] = p.Stats.Requests + p.Stats.TCP
		busy := p.Stats.InFlight > 0 || (recent && next.requests[port] > last.requests[port])
		readings = append(readings, reading{source: source{gateway, port}, PortStatus: p, started: started, busy: busy})
	}
	r.answers[gateway] = next
	return readings
}

// applyFinding takes out the clusters that a proxy avoids although their pods are ready.
func (f *serviceFacts) applyFinding(found *finding) {
	if found == nil {
		return
	}

	var failing, working []string
	for _, s := range f.supplies {
		switch {
		case found.suspects[s.Cluster] != nil && slices.Contains(f.to, s.Cluster):
			failing = append(failing, s.Cluster)
		case slices.Contains(found.to, s.Cluster):
			working = append(working, s.Cluster)
		}
	}
	if len(failing) == 0 {
		return
	}
	if found.outdated {
		f.doubted = failing
		return
	}

	for i := range f.supplies {
		if s := &f.supplies[i]; slices.Contains(failing, s.Cluster) {
			s.Ready = 0
			s.why = api.LostFailing
			s.evident = true
		}
	}
	f.to = working
	f.byProxy = true
}

// compareSources puts the pods' proxy first, and is the same in every report.
func compareSources(a, b reading) int {
	if a.gateway == b.gateway {
		return cmp.Compare(a.port.String(), b.port.String())
	}
	if a.gateway {
		return 1
	}
	return -1
}
