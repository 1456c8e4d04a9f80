package observe

import (
	"fmt"
	"math/bits"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
	"causeway/lb/outcome"
)

const (
	// maxCodes limits the distinct status codes counted per cluster and
	// protocol. A backend could invent 500 of them.
	maxCodes = 40
	// maxStatus is one above the highest HTTP status. Its counter is "other".
	maxStatus = 600
	// grpcCodes is the number of gRPC codes, 0 to 16. The next counter is "other".
	grpcCodes = 17
	// maxReasons limits the distinct reasons for responses that the proxy
	// generates.
	maxReasons = 32
)

// portCounters holds a port's counters.
type portCounters struct {
	port     *balance.Port
	requests atomic.Int64 // in flight
	tcp      atomic.Int64
	failures atomic.Uint64
	clusters sync.Map // name → *clusterCounters
	reasons  sync.Map // reason → *atomic.Uint64
	known    atomic.Int32
}

// clusterCounters counts a port's requests to one cluster. The cluster ""
// counts requests that reached no backend.
type clusterCounters struct {
	codes            [4]atomic.Pointer[codes] // by protocol
	latency          histogram
	retries, in, out atomic.Uint64
}

// codes counts responses by status.
type codes struct {
	known atomic.Int32
	http  [maxStatus + 1]atomic.Uint64
	grpc  [grpcCodes + 1]atomic.Uint64
}

// backendCounters holds an endpoint's counters.
type backendCounters struct {
	requests, failures atomic.Uint64
	cluster            atomic.Pointer[namedCluster]
}

type namedCluster struct {
	name string
	port *portCounters
	*clusterCounters
}

func (p *portCounters) inFlight(protocol exchange.Protocol) *atomic.Int64 {
	if protocol == exchange.TCP {
		return &p.tcp
	}
	return &p.requests
}

func newBackendCounters() any { return &backendCounters{} }

func backend(e *balance.Endpoint) *backendCounters {
	return e.Base().Keep(balance.KeepCounts, newBackendCounters).(*backendCounters)
}

func (p *portCounters) cluster(name string) *clusterCounters {
	if c, ok := p.clusters.Load(name); ok {
		return c.(*clusterCounters)
	}
	c, _ := p.clusters.LoadOrStore(name, &clusterCounters{})
	return c.(*clusterCounters)
}

// clusterOf returns the counters of a backend's cluster, which it caches on the
// backend.
func (p *portCounters) clusterOf(e *balance.Endpoint, b *backendCounters) *clusterCounters {
	name := e.Target().Cluster
	if c := b.cluster.Load(); c != nil && c.port == p && c.name == name {
		return c.clusterCounters
	}
	c := p.cluster(name)
	b.cluster.Store(&namedCluster{name, p, c})
	return c
}

func (p *portCounters) count(r *exchange.Record, failure outcome.Failure) {
	if failure != "" {
		p.failures.Add(1)
	}

	var c *clusterCounters
	if r.Endpoint != nil {
		b := backend(r.Endpoint)
		b.requests.Add(1)
		if failure != "" && failure != outcome.FailureDenied {
			b.failures.Add(1)
		}
		c = p.clusterOf(r.Endpoint, b)
	} else {
		c = p.cluster("")
	}

	c.ofProtocol(r.Protocol).count(r, failure)
	if hasLatency(r) {
		c.latency.add(r)
	}
	if r.Retries > 0 {
		c.retries.Add(uint64(r.Retries))
	}

	c.in.Add(uint64(r.In))
	c.out.Add(uint64(r.Out))
	if r.Local != "" {
		p.reason(r.Local).Add(1)
	}
}

// failureOf classifies a request. TCP connections are not requests, and never fail.
func failureOf(r *exchange.Record) outcome.Failure {
	if r.Protocol == exchange.TCP {
		return ""
	}
	return outcome.RequestFailure(r.Status, r.GRPC, r.Cause())
}

// hasLatency is false for TCP connections and WebSockets, which have a lifetime.
func hasLatency(r *exchange.Record) bool {
	return r.Protocol != exchange.TCP && r.Status != http.StatusSwitchingProtocols
}

func (p *portCounters) reason(name string) *atomic.Uint64 {
	if c, ok := p.reasons.Load(name); ok {
		return c.(*atomic.Uint64)
	}
	if p.known.Add(1) > maxReasons {
		name = "other"
	}
	c, _ := p.reasons.LoadOrStore(name, &atomic.Uint64{})
	return c.(*atomic.Uint64)
}

func (c *clusterCounters) ofProtocol(protocol exchange.Protocol) *codes {
	at := &c.codes[protocol]
	if there := at.Load(); there != nil {
		return there
	}
	at.CompareAndSwap(nil, &codes{})
	return at.Load()
}

func (c *codes) count(r *exchange.Record, failure outcome.Failure) {
	if r.Protocol == exchange.GRPC && r.GRPC >= 0 {
		c.grpc[min(r.GRPC, grpcCodes)].Add(1)
		return
	}

	status := r.Status
	if failure == outcome.FailureTruncated {
		status = 0
	}
	if status < 0 || status >= maxStatus {
		status = maxStatus
	}
	if c.http[status].Load() == 0 && c.known.Add(1) > maxCodes {
		status = maxStatus
	}
	c.http[status].Add(1)
}

// each calls do for every nonzero counter, named as in state.PortStats.Codes.
func (c *codes) each(do func(code string, n uint64)) {
	for status := range c.http {
		if n := c.http[status].Load(); n > 0 {
			do(codeName(status), n)
		}
	}

	for code := range c.grpc {
		n := c.grpc[code].Load()
		switch {
		case n == 0:
		case code == 0:
			do("200", n)
		case code == grpcCodes:
			do("grpc:other", n)
		default:
			do(fmt.Sprintf("grpc:%d", code), n)
		}
	}
}

func codeName(status int) string {
	switch status {
	case 0:
		return "cut"
	case maxStatus:
		return "other"
	}
	return fmt.Sprint(status)
}

// buckets is the number of latency buckets: four per doubling, from 1 µs, so
// quantiles are accurate to 19 %. The last bucket is unbounded.
const buckets = 4 * 28

// histogram counts latencies.
type histogram struct {
	counts    [buckets]atomic.Uint64
	sum       atomic.Int64 // nanoseconds
	exemplars [buckets / 4]atomic.Pointer[exemplar]
}

// exemplar is a sampled request. A histogram keeps one per doubling.
type exemplar struct {
	trace   string
	latency time.Duration
	at      time.Time
}

// bucket returns the bucket of a latency. Below 4 µs, buckets are linear.
func bucket(took time.Duration) int {
	us := uint64(max(took, 0) / time.Microsecond)
	if us < 4 {
		return int(us)
	}
	n := bits.Len64(us)
	return min((n-2)*4+int(us>>(n-3)&3), buckets-1)
}

// bound returns a bucket's upper bound, in microseconds.
func bound(bucket int) float64 {
	if bucket < 4 {
		return float64(bucket + 1)
	}
	return float64(uint64(5+bucket%4) << (bucket/4 - 1))
}

func (h *histogram) add(r *exchange.Record) {
	b := bucket(r.Took)
	h.counts[b].Add(1)
	h.sum.Add(int64(r.Took))
	if trace, sampled := traceID(r.TraceParent); sampled {
		// One exemplar per second is enough, and saves allocations.
		if old := h.exemplars[b/4].Load(); old == nil || r.Began.Sub(old.at) > time.Second {
			h.exemplars[b/4].Store(&exemplar{string(trace), r.Took, r.Began})
		}
	}
}

// quantile returns the q-quantile of counts, in milliseconds.
func quantile(counts *[buckets]uint64, q float64) float64 {
	var all uint64
	for _, n := range counts {
		all += n
	}

	if all == 0 {
		return 0
	}

	rank := uint64(q * float64(all))
	seen := uint64(0)
	for b, n := range counts {
		seen += n
		if seen > rank {
			return bound(b) / 1000
		}
	}
	return bound(buckets-1) / 1000
}

// Stats returns a port's statistics.
func (o *Observer) Stats(p *balance.Port) state.PortStats {
	c := o.port(p)
	s := state.PortStats{
		InFlight: int(c.requests.Load()), Codes: map[string]uint64{}, Clusters: map[string]uint64{},
		Local: map[string]uint64{},
	}
	var took [buckets]uint64
	c.clusters.Range(func(name, value any) bool {
		cluster := value.(*clusterCounters)
		for protocol := range cluster.codes {
			codes := cluster.codes[protocol].Load()
			if codes == nil {
				continue
			}
			codes.each(func(code string, n uint64) {
				if exchange.Protocol(protocol) == exchange.TCP {
					s.TCP += n
					return
				}
				s.Requests += n
				s.Codes[code] += n
				if name != "" {
					s.Clusters[name.(string)] += n
				}
			})
		}
		for b := range took {
			n := cluster.latency.counts[b].Load()
			took[b] += n
			s.Sample += int(n)
		}
		s.Retries += cluster.retries.Load()
		s.In += cluster.in.Load()
		s.Out += cluster.out.Load()
		return true
	})
	c.reasons.Range(func(name, n any) bool {
		s.Local[name.(string)] = n.(*atomic.Uint64).Load()
		return true
	})
	s.P50MS, s.P99MS = quantile(&took, 0.5), quantile(&took, 0.99)
	return s
}

// Backend returns an endpoint's numbers of finished and failed requests.
func (o *Observer) Backend(e *balance.Endpoint) (requests, failures uint64) {
	b := backend(e)
	return b.requests.Load(), b.failures.Load()
}
