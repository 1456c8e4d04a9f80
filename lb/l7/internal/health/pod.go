package health

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
)

// failureKind classifies a failed check by what it reveals about the port.
type failureKind int

const (
	inconclusive      failureKind = iota // no connection
	reportedUnhealthy                    // the port serves the check: 503, NOT_SERVING
	notServed                            // it may not: 404, or no valid response
	wrongProtocol                        // it cannot: a gRPC server was sent a GET
)

// checkError is a failed check of a known kind.
type checkError struct {
	error
	kind failureKind
}

func kindOf(err error) failureKind {
	var failure checkError
	errors.As(err, &failure)
	return failure.kind
}

// servedBy holds the last check that any backend of the port has understood.
// It distinguishes a port without the health path from one backend that has
// lost it.
func servedBy(p *balance.Port) *atomic.Value {
	return p.Keep(balance.KeepHealth, func() any { return new(atomic.Value) }).(*atomic.Value)
}

type podKey struct {
	service lb.Name
	address netip.Addr
}

// pod has the probes of all ports of one backend of a Service.
type pod struct {
	mu     sync.Mutex
	probes []*probe // changed under runner.mu too
}

// probe is the latest result for one endpoint, under pod.mu.
type probe struct {
	endpoint *balance.Endpoint
	check    lb.HealthCheck // zero until there is a result
	err      error
	rounds   int // used by the endpoint's goroutine alone
}

// serves reports whether the port's own result reflects the pod's health.
func (p *probe) serves() bool {
	return kindOf(p.err) != wrongProtocol && servedBy(p.endpoint.Port()).Load() == p.check
}

// verdict returns why a probe's endpoint is unhealthy, or nil. known is false
// while that depends on a result that is still to come. mu is held.
func (d *pod) verdict(p *probe) (known bool, err error) {
	if kindOf(p.err) < notServed || p.serves() {
		return p.check.Kind != lb.HealthNone, p.err
	}
	for _, other := range d.probes {
		if other.serves() && other.err != nil {
			return true, fmt.Errorf("port %s: %w", other.endpoint.Port().Key().Port, other.err)
		}
	}
	if slices.ContainsFunc(d.probes, (*probe).serves) {
		return true, nil
	}
	return !slices.ContainsFunc(d.probes, func(other *probe) bool { return other.check != p.check }), p.err
}

// join adds an endpoint to its pod until leave is called. r.mu is held for both.
func (r *runner) join(e *balance.Endpoint) (d *pod, p *probe, leave func()) {
	key := podKey{e.Port().Key().Service, e.Address().Addr()}
	if r.pods[key] == nil {
		r.pods[key] = new(pod)
	}

	d = r.pods[key]
	p = &probe{endpoint: e}
	d.mu.Lock()
	defer d.mu.Unlock()

	d.probes = append(d.probes, p)
	return d, p, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.probes = slices.DeleteFunc(d.probes, func(other *probe) bool { return other == p })
		if len(d.probes) == 0 {
			delete(r.pods, key)
		}
	}
}

// report stores a result, and updates the health of all of the pod's ports.
func (r *runner) report(d *pod, p *probe, check lb.HealthCheck, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	p.check = check
	p.err = err
	if check.Kind == lb.HealthNone {
		p.endpoint.SetHealthy(true, "")
		return
	}

	if err == nil || kindOf(err) == reportedUnhealthy {
		servedBy(p.endpoint.Port()).Store(check)
	}

	for _, each := range d.probes {
		if known, err := d.verdict(each); known {
			r.setHealth(each.endpoint, err)
		}
	}
}

func (r *runner) setHealth(e *balance.Endpoint, err error) {
	switch wasSick := e.Health().Unhealthy; {
	case err != nil:
		if !wasSick {
			r.log.Warn("backend fails its health check",
				"service", e.Port().Key().String(), "backend", e.Address().String(), "error", err)
		}
		e.SetHealthy(false, err.Error())
	case wasSick:
		r.log.Info("backend is healthy again", "service", e.Port().Key().String(), "backend", e.Address().String())
		e.SetHealthy(true, "")
	}
}
