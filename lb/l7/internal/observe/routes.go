package observe

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/outcome"
	"causeway/lb/routing"
)

// routeBounds are the upper ends of a rule's latency buckets. There are few,
// because there can be thousands of rules.
var routeBounds = [...]time.Duration{
	time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond,
	50 * time.Millisecond, 100 * time.Millisecond,
	250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 10 * time.Second,
}

// maxResults bounds the combinations of cluster and status that a rule counts.
const maxResults = 128

// Route counts the requests of one rule under one parent, a Gateway or a
// Service. A plan's Route is a *Route or a *Forwarded.
type Route struct {
	parent, route routing.ID // route is zero for requests that no rule matched
	rule          string
	removed       atomic.Bool

	mu sync.Mutex
	routeCounts
}

type routeCounts struct {
	results          []result
	latency          [len(routeBounds) + 1]uint64
	total            time.Duration
	retries, in, out uint64
	failures         uint64
	// exemplars has one entry per bucket, once a sampled request has been seen.
	exemplars []exemplar
}

type result struct {
	cluster string
	code    code
	count   uint64
}

// code is an HTTP status, a gRPC status above grpcBase, or tcpCode.
type code int16

const (
	grpcBase code = 1000
	tcpCode  code = -1
)

// Forwarded is a request whose client a trusted proxy has named, or that
// [Observer.Annotate] has seen. Route and Client may then be zero.
type Forwarded struct {
	*Route
	Client netip.Addr

	userAgent, referrer, requestID string
}

// Counts reports whether r is still the counter to use under a parent.
func (r *Route) Counts(parent routing.ID) bool { return r.parent == parent && !r.removed.Load() }

type ruleKey struct {
	parent routing.ID
	rule   string
}

// routeSet holds the counters by route.
type routeSet struct {
	mu      sync.RWMutex
	byRoute map[routing.ID]map[ruleKey]*Route
}

// Route returns the counters of a rule, which survive changes of its route.
func (o *Observer) Route(parent, route routing.ID, rule string) *Route {
	s := &o.routes
	key := ruleKey{parent, rule}
	s.mu.RLock()
	r := s.byRoute[route][key]
	s.mu.RUnlock()

	if r != nil {
		return r
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byRoute[route] == nil {
		s.byRoute[route] = map[ruleKey]*Route{}
	}
	if s.byRoute[route][key] == nil {
		s.byRoute[route][key] = &Route{parent: parent, route: route, rule: rule}
	}
	return s.byRoute[route][key]
}

// KeepRules drops the counters of a route's rules that no longer exist.
func (o *Observer) KeepRules(route routing.ID, exists func(rule string) bool) {
	o.routes.mu.Lock()
	defer o.routes.mu.Unlock()
	o.routes.drop(route, func(key ruleKey) bool { return !exists(key.rule) })
}

// ForgetParent drops the counters under a deleted Gateway.
func (o *Observer) ForgetParent(parent routing.ID) {
	o.routes.mu.Lock()
	defer o.routes.mu.Unlock()
	for route := range o.routes.byRoute {
		o.routes.drop(route, func(key ruleKey) bool { return key.parent == parent })
	}
}

func (s *routeSet) drop(route routing.ID, gone func(ruleKey) bool) {
	for key, r := range s.byRoute[route] {
		if gone(key) {
			r.removed.Store(true)
			delete(s.byRoute[route], key)
		}
	}
	if len(s.byRoute[route]) == 0 {
		delete(s.byRoute, route)
	}
}

func (s *routeSet) all() (list []*Route) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, rules := range s.byRoute {
		for _, r := range rules {
			list = append(list, r)
		}
	}
	return list
}

// routeOf returns a record's counters, or nil, and the client's address if a
// trusted proxy has named it.
func routeOf(r *exchange.Record) (*Route, netip.Addr) {
	switch route := r.Route.(type) {
	case *Route:
		return route, netip.Addr{}
	case *Forwarded:
		return route.Route, route.Client
	}
	return nil, netip.Addr{}
}

func codeOf(r *exchange.Record, failure outcome.Failure) code {
	switch {
	case failure == outcome.FailureTruncated:
		return 0
	case r.Protocol == exchange.TCP && r.Local == "":
		return tcpCode
	case r.Protocol == exchange.GRPC && r.GRPC > 0:
		return grpcBase + code(min(r.GRPC, grpcCodes))
	}
	return code(min(max(r.Status, 0), maxStatus))
}

func (c *Route) count(r *exchange.Record, failure outcome.Failure) {
	one := result{code: codeOf(r, failure)}
	if r.Endpoint != nil {
		one.cluster = r.Endpoint.Target().Cluster
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.counter(one).count++
	if failure != "" || (r.Protocol == exchange.TCP && r.Local != "") {
		c.failures++
	}

	if hasLatency(r) {
		bucket, _ := slices.BinarySearch(routeBounds[:], r.Took)
		c.latency[bucket]++
		c.total += r.Took
		c.keepExemplar(bucket, r)
	}

	c.retries += uint64(r.Retries)
	c.in += uint64(r.In)
	c.out += uint64(r.Out)
}

// keepExemplar keeps at most one sampled request per second and bucket.
func (c *routeCounts) keepExemplar(bucket int, r *exchange.Record) {
	trace, sampled := traceID(r.TraceParent)
	if !sampled {
		return
	}
	if c.exemplars == nil {
		c.exemplars = make([]exemplar, len(c.latency))
	}
	if old := &c.exemplars[bucket]; old.trace == "" || r.Began.Sub(old.at) > time.Second {
		*old = exemplar{string(trace), r.Took, r.Began}
	}
}

func (c *routeCounts) counter(of result) *result {
	for i := range c.results {
		if c.results[i].code == of.code && c.results[i].cluster == of.cluster {
			return &c.results[i]
		}
	}
	if other := (result{code: maxStatus}); len(c.results) >= maxResults && of != other {
		return c.counter(other)
	}
	c.results = append(c.results, of)
	return &c.results[len(c.results)-1]
}

func (c *Route) snapshot() routeCounts {
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := c.routeCounts
	counts.results = slices.Clone(counts.results)
	counts.exemplars = slices.Clone(counts.exemplars)
	return counts
}
