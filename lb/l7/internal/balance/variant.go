package balance

import (
	"slices"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/routing"
)

// variant is the extra state of a port that applies one route's settings to a
// Service port. Such a port has its own endpoints, and so its own connections and
// ejections. Targets, health checks and all other options follow the base.
type variant struct {
	*routing.Balancing
	base *Port
	// requests and retries count those in progress.
	requests, retries atomic.Int64
}

// Variant returns a new port that applies a route's settings to p. It follows p
// until it is released.
func (p *Port) Variant(b *routing.Balancing) *Port {
	p.table.mu.RLock()
	defer p.table.mu.RUnlock()
	v := newPort(p.table, p.Route())
	v.variant = &variant{Balancing: b, base: p}
	v.external = p.external
	p.mu.Lock()
	defer p.mu.Unlock()
	p.variants = append(p.variants, v)
	v.follow(p)
	v.rebuild()
	return v
}

// Release ends a port that [Port.Variant] has returned. Requests in progress
// continue, and its idle connections time out.
func (p *Port) Release() {
	base := p.variant.base
	base.mu.Lock()
	defer base.mu.Unlock()
	base.variants = slices.DeleteFunc(base.variants, func(v *Port) bool { return v == p })
	close(p.gone)
}

// Base returns the Service's port that a variant follows, or else p.
func (p *Port) Base() *Port {
	if p.variant != nil {
		return p.variant.base
	}
	return p
}

// Base returns the endpoint's counterpart in [Port.Base].
func (e *Endpoint) Base() *Endpoint {
	if e.base != nil {
		return e.base
	}
	return e
}

// follow copies the options and endpoints of base, whose mu is held.
func (p *Port) follow(base *Port) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.current.Store(override(*base.Route(), p.variant.Balancing))
	for address, e := range p.endpoints {
		if base.endpoints[address] != e.base {
			p.remove(e)
		}
	}

	for address, original := range base.endpoints {
		e := p.endpoints[address]
		if e == nil {
			e = p.newEndpoint(address)
			e.base, p.endpoints[address] = original, e
		}
		e.row.Store(original.row.Load())
		e.cluster.Store(original.cluster.Load())
		e.unhealthy.Store(original.unhealthy.Load())
		if original.since.After(e.since) {
			e.since = original.since
		}
	}
}

func override(r lb.Route, b *routing.Balancing) *lb.Route {
	o := &r.Options
	if b.Algorithm != "" {
		o.Algorithm = lb.L7Algorithm(b.Algorithm)
		o.HashHeader = ""
		o.HashCookie = ""
		o.HashClient = false
	}

	if out := b.Outliers; out != nil {
		// These remain in use for the ejections of one client identity.
		o.OutlierFailures = localLimit(out)
		o.EjectFor = out.Base
		o.MaxEjected = out.MaxPercent
	}
	return &r
}

// ConnectTimeout returns the route's timeout for a nearby backend, or 0.
func (p *Port) ConnectTimeout() time.Duration {
	if p.variant == nil {
		return 0
	}
	return p.variant.ConnectTimeout
}

// Full reports whether the route's limit on requests in progress is reached.
// As in Envoy, requests that arrive at the same moment may exceed it.
func (p *Port) Full() bool {
	v := p.variant
	return v != nil && v.MaxRequests > 0 && v.requests.Load() >= int64(v.MaxRequests)
}

// BeginRetries reports whether the route's limit lets one more request be retried.
// If so, EndRetries must follow.
func (p *Port) BeginRetries() bool {
	v := p.variant
	if v != nil && v.retries.Add(1) > int64(v.MaxRetries) && v.MaxRetries > 0 {
		v.retries.Add(-1)
		return false
	}
	return true
}

// EndRetries records that a request is no longer being retried.
func (p *Port) EndRetries() {
	if p.variant != nil {
		p.variant.retries.Add(-1)
	}
}
