// Package health runs the active health checks that Services ask for, and
// reports the results to the balancer.
//
// A Service has one check, but its ports may speak different protocols. A port
// that does not serve the check is healthy if it accepts connections and the
// same pod passes on the ports that do (pod.go).
package health

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
)

const (
	// unhealthyThreshold consecutive failures mark a healthy backend unhealthy. A
	// backend that has never passed is marked at its first failure. One success
	// restores it.
	unhealthyThreshold = 2
	// jitter varies the interval by this fraction in both directions, so that a
	// mesh's nodes do not all check a backend at once.
	jitter = 0.1
	// quarantineFactor is the number of intervals between checks of a quarantined
	// backend, which gets no traffic anyway.
	quarantineFactor = 5
	// rediscover is how many intervals pass between full checks of a port that
	// follows another, in case it has started to serve the check.
	rediscover = 30
	// maxConcurrent limits concurrent checks. Backends beyond distantRTT have
	// slots of their own, so that their slow checks do not delay the others.
	maxConcurrent = 256
	distantRTT    = 20 * time.Millisecond
)

// Dial connects to a backend.
type Dial func(ctx context.Context, e *balance.Endpoint) (net.Conn, error)

// Run probes the endpoints of every port that has a health check, until ctx is
// canceled.
func Run(ctx context.Context, table *balance.Table, dial Dial, log *slog.Logger) {
	r := &runner{
		dial: dial, log: log, slots: make(chan struct{}, maxConcurrent),
		checked: map[*balance.Endpoint]struct{}{},
		pods:    map[podKey]*pod{}, distantSlots: make(chan struct{}, maxConcurrent),
	}
	defer r.tasks.Wait()
	for {
		changed := table.Changed()
		for _, p := range table.CheckedPorts() {
			r.begin(ctx, p)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

type runner struct {
	dial                Dial
	log                 *slog.Logger
	slots, distantSlots chan struct{}
	tasks               sync.WaitGroup

	mu      sync.Mutex
	checked map[*balance.Endpoint]struct{}
	pods    map[podKey]*pod
}

// begin starts checking a port's new endpoints, if its route has a health check.
func (r *runner) begin(ctx context.Context, p *balance.Port) {
	if p.Route().Options.Health.Kind == lb.HealthNone {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	for _, e := range p.Endpoints() {
		if _, ok := r.checked[e]; ok {
			continue
		}
		r.checked[e] = struct{}{}
		pod, probe, leave := r.join(e)
		r.tasks.Go(func() {
			unwanted := r.watch(ctx, pod, probe)
			r.mu.Lock()
			delete(r.checked, e)
			leave()
			r.mu.Unlock()
			if unwanted {
				// Checks may have been re-enabled while Run still saw e as checked.
				r.begin(ctx, p)
			}
		})
	}
}

// watch checks one endpoint until it is removed or its route disables checks.
func (r *runner) watch(ctx context.Context, d *pod, p *probe) (unwanted bool) {
	e := p.endpoint
	failures := 0
	ever := false
	for {
		check := e.Port().Route().Options.Health
		if check.Kind == lb.HealthNone {
			r.report(d, p, check, nil)
			return true
		}

		follows, err := r.recheck(ctx, d, p, check)
		if ctx.Err() != nil {
			return false
		}

		failures++
		if err == nil || follows {
			failures = 0
			ever = true
		}
		if failures == 0 || failures >= unhealthyThreshold || !ever {
			r.report(d, p, check, err)
		}

		for i := 0; i == 0 || (i < quarantineFactor && e.Target().Quarantined); i++ {
			if !wait(ctx, e, jittered(check.Interval)) {
				return false
			}
		}
	}
}

// recheck checks an endpoint. A port that follows another one is usually only
// connected to, which keeps requests it cannot parse out of the server's log.
// follows is then true, and err is the port's previous result.
func (r *runner) recheck(
	ctx context.Context, d *pod, p *probe, check lb.HealthCheck,
) (follows bool, err error) {
	d.mu.Lock()
	last := p.err
	follows = p.check == check && kindOf(last) >= notServed && !p.serves() &&
		slices.ContainsFunc(d.probes, (*probe).serves)
	d.mu.Unlock()

	p.rounds++
	if !follows || p.rounds%rediscover == 0 {
		return false, r.check(ctx, p.endpoint, check)
	}

	check.Kind = lb.HealthTCP
	if err := r.check(ctx, p.endpoint, check); err != nil {
		return false, err
	}
	return true, last
}

// check runs one health check.
func (r *runner) check(ctx context.Context, e *balance.Endpoint, check lb.HealthCheck) error {
	slots := r.slots
	if e.RTT() > distantRTT {
		slots = r.distantSlots
	}

	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-slots }()
	ctx, cancel := context.WithTimeout(ctx, check.TimeoutAt(e.RTT()))
	defer cancel()
	conn, err := r.dial(ctx, e)
	if err != nil {
		return err
	}
	defer conn.Close()
	switch check.Kind {
	case lb.HealthHTTP:
		err := checkHTTP(ctx, conn, e, check.Path, false)
		if err == nil || e.Port().Route().App != lb.AppHTTP2 {
			return err
		}
		// Some HTTP/2 servers serve the path over HTTP/1, others only speak HTTP/2.
		second, retryErr := r.dial(ctx, e)
		if retryErr != nil {
			return err
		}
		defer second.Close()
		retryErr = checkHTTP(ctx, second, e, check.Path, true)
		if retryErr != nil && kindOf(err) == reportedUnhealthy {
			return err
		}
		return retryErr
	case lb.HealthGRPC:
		return checkGRPC(ctx, conn, e, check.Service)
	}
	return nil // A TCP check only needs the connection.
}

func jittered(interval time.Duration) time.Duration {
	return time.Duration(float64(interval) * (1 - jitter + 2*jitter*rand.Float64()))
}

// wait sleeps for d. It returns false if the endpoint or port is removed, or
// ctx ends.
func wait(ctx context.Context, e *balance.Endpoint, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-e.Removed():
	case <-e.Port().Gone():
	case <-ctx.Done():
	}
	return false
}
