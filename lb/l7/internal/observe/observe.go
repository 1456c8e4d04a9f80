// Package observe provides the L7 proxy's metrics, statistics, access log, tap
// and tracing.
//
// Counters are atomics, looked up once per connection and backend. A request
// allocates nothing unless it is logged, tapped or traced.
package observe

import (
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
	"causeway/lb/routing/proxyrecord"
)

// Config configures an [Observer].
type Config struct {
	Log *slog.Logger
	// AccessLog is the percentage of requests to log.
	AccessLog float64
	// Lines, if set, gets those requests instead of Log.
	Lines *AccessLog
	// OTLP is the trace collector's URL, or HOST:PORT without TLS. Empty disables
	// tracing. TracePercent is the sampling percentage for requests without a
	// parent span.
	OTLP         string
	TracePercent float64
	// OTLPCAFile has the CAs of an https collector. Empty selects the public ones.
	OTLPCAFile string
	// Version is the release, and Table knows the cluster and node. Both are for
	// spans, and Table may be nil.
	Version string
	Table   *balance.Table
	// Gateway counts by route only. Counters by port would take more memory than
	// everything else that a gateway keeps for a route.
	Gateway bool
	// Records gets every request for the agent's flow records. It may be nil.
	Records *proxyrecord.Buffer
}

// Observer implements exchange.Observer.
type Observer struct {
	cfg     Config
	unknown atomic.Uint64
	tracing *tracing // nil if tracing is disabled

	mu    sync.Mutex
	ports map[*balance.Port]*portCounters

	routes      routeSet
	inFlight    atomic.Int64 // of a gateway
	mirrorDrops atomic.Uint64
	rejected    sync.Map // reason → *atomic.Uint64

	tapMu sync.Mutex
	taps  atomic.Pointer[[]*Tap] // nil: none
}

var _ exchange.Observer = (*Observer)(nil)

// New returns an Observer. The caller must close it.
func New(cfg Config) (*Observer, error) {
	o := &Observer{cfg: cfg, ports: map[*balance.Port]*portCounters{}}
	o.routes.byRoute = map[routing.ID]map[ruleKey]*Route{}
	if cfg.OTLP != "" {
		var err error
		if o.tracing, err = newTracing(cfg); err != nil {
			return nil, err
		}
	}
	return o, nil
}

// Close flushes pending spans, waiting a few seconds at most.
func (o *Observer) Close() {
	if o.tracing != nil {
		o.tracing.close()
	}
}

// port returns the counters of a port, which has one observer.
func (o *Observer) port(p *balance.Port) *portCounters {
	p = p.Base()
	return p.Keep(balance.KeepCounts, func() any {
		c := &portCounters{port: p}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.ports[p] = c
		return c
	}).(*portCounters)
}

// Unknown counts a connection to an address that no service has.
func (o *Observer) Unknown() { o.unknown.Add(1) }

// Begin counts a request or TCP connection as in flight.
func (o *Observer) Begin(port *balance.Port, protocol exchange.Protocol) {
	if o.cfg.Gateway {
		o.inFlight.Add(1)
		return
	}
	o.port(port).inFlight(protocol).Add(1)
}

// End counts a finished request, and passes it to the access log, taps and tracer.
func (o *Observer) End(r *exchange.Record) {
	failure := failureOf(r)
	if o.tracing != nil {
		// Exemplars, logs and flows also lead to a trace that starts here.
		if started := o.tracing.span(r, failure); started != nil {
			defer func(sent []byte) { r.TraceParent = sent }(r.TraceParent)
			r.TraceParent = started
		}
	}

	if o.cfg.Gateway {
		o.inFlight.Add(-1)
	} else {
		port := o.port(r.Port)
		port.inFlight(r.Protocol).Add(-1)
		port.count(r, failure)
	}

	if route, _ := routeOf(r); route != nil {
		route.count(r, failure)
	} else if o.cfg.Gateway {
		o.Route(routing.ID{}, routing.ID{}, "").count(r, failure) // It could not be parsed.
	}
	if o.cfg.AccessLog > 0 && rand.Float64()*100 < o.cfg.AccessLog {
		o.log(r)
	}
	if taps := o.taps.Load(); taps != nil {
		sendToTaps(*taps, r)
	}
	if o.cfg.Records.Enabled() {
		o.addRecord(r)
	}
}

// InFlight returns the number of requests in progress.
func (o *Observer) InFlight() (n int) {
	n = int(o.inFlight.Load())
	for _, p := range o.livePorts() {
		n += int(p.requests.Load())
	}
	return n
}

// livePorts drops the counters of removed ports, and returns the others.
func (o *Observer) livePorts() (list []*portCounters) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for p, c := range o.ports {
		select {
		case <-p.Gone():
			delete(o.ports, p)
		default:
			list = append(list, c)
		}
	}
	return list
}
