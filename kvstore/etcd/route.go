package etcd

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

const (
	// pairInterval is the mean time between two health checks of idle proxies.
	// It can be long, because a proxy that loses the etcd ends its streams, and a
	// proxy that hangs is noticed when the other one delivers.
	pairInterval = 5 * time.Second
	// retryInterval is the mean time between two checks while there is no route.
	retryInterval = 600 * time.Millisecond
	// proxyTimeout bounds a proxy's response to a health check.
	proxyTimeout = 1500 * time.Millisecond
	// pendingChecks is how often a proxy is asked while its probe is pending.
	pendingChecks = 4
	// proxyGracePeriod is how long proxies may fail before a node watches directly.
	// It covers their restart, and the time until they know a new node.
	proxyGracePeriod = 3 * time.Second
	// verifySpread, times the number of nodes, is the time over which they spread
	// their own attempts to reach an etcd that the proxies cannot reach.
	verifySpread = 100 * time.Millisecond
	// minRound is the least time between two checks of the proxies.
	minRound = 50 * time.Millisecond
)

var errRerouted = errors.New("the route to etcd has changed")

type routeKind uint8

const (
	routeNone   routeKind = iota // watches wait
	routeDirect                  // each watch goes to the etcd
	routeProxy                   // watches read this node's history, as other nodes do
	routePair                    // watches read from two other nodes
)

// route is how watches reach the etcd, until ctx ends.
type route struct {
	kind routeKind
	// via holds the pair or, with routeNone, the proxies that report an outage.
	via    []*proxyConn
	ctx    context.Context
	cancel context.CancelFunc
}

func newRoute(ctx context.Context, kind routeKind, via []*proxyConn) *route {
	r := &route{kind: kind, via: via}
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// direct reports whether this node has its own watch on the etcd.
func (r *route) direct() bool { return r.kind == routeDirect || r.kind == routeProxy }

func (r *route) nodes() (nodes []string) {
	for _, c := range r.via {
		nodes = append(nodes, c.Node)
	}
	return nodes
}

// bound returns a context that also ends with the route.
func (r *route) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(r.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

func (s *Shared) currentRoute() *route {
	s.state.Lock()
	defer s.state.Unlock()
	return s.route
}

func (s *Shared) awaitRoute(ctx context.Context) (*route, error) {
	for s.ctx.Err() == nil {
		r := s.currentRoute()
		if r.kind != routeNone {
			return r, nil
		}
		select {
		case <-r.ctx.Done():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, kvstore.ErrClosed
}

func (s *Shared) setRoute(kind routeKind, via ...*proxyConn) {
	s.state.Lock()
	defer s.state.Unlock()
	if s.route.kind == kind && slices.Equal(s.route.via, via) {
		return
	}
	if kind == routeDirect && len(s.proxies) > 0 {
		s.log.Warn("no two nodes can forward a peer's etcd; watching it directly")
	}
	s.route.cancel()
	s.route = newRoute(s.ctx, kind, via)
	clear(s.readFailures)
	if kind == routePair {
		s.log.Info("watching a peer's etcd through other nodes", "nodes", s.route.nodes())
	}
}

// router chooses a Shared's route and checks its health. Its goroutine owns it.
type router struct {
	*Shared
	conns map[kvstore.Proxy]*proxyConn
	// failing is since when no two proxies have worked, or zero.
	failing time.Time
	// verifyAt is when this node tries an etcd that the proxies cannot reach, and
	// verified is set if it could.
	verifyAt time.Time
	verified bool
	interval time.Duration // of direct probes
}

func (r *router) run(ctx context.Context) {
	defer func() {
		for _, c := range r.conns {
			c.close()
		}
	}()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.checkNow:
		case <-timer.C:
			if left := r.provenFor(); left > 0 {
				timer.Reset(left + rand.N(probeInterval))
				continue
			}
		}
		timer.Reset(r.round(ctx))
		r.retireHistory()
		if len(r.conns) > 0 {
			wait.Sleep(ctx, minRound)
		}
	}
}

// provenFor returns how long no health check is needed. Changes that the preferred
// proxies both deliver, such as the peer's heartbeat, show that all is well. In a
// large mesh, so do those that come from the etcd itself.
func (r *router) provenFor() time.Duration {
	others, _, _ := r.candidates()
	connected, responded := r.tracker.lastResponse()
	largeMesh := r.share.Peers != nil && r.share.Peers() > smallMesh

	r.state.Lock()
	defer r.state.Unlock()
	switch {
	case !connected:
		return 0
	case len(others) >= 2:
		if r.route.kind != routePair || !slices.Equal(r.route.via, others[:2]) || r.history != nil {
			return 0
		}
		return largeProbeInterval - time.Since(r.delivered)
	case largeMesh && r.route.direct() && time.Since(r.probed.ended) < diskProbeInterval:
		return largeProbeInterval - time.Since(responded)
	}
	return 0
}

// round chooses the route, and returns the time until the next round.
func (r *router) round(ctx context.Context) time.Duration {
	others, self, decided := r.candidates()
	switch {
	case !decided:
		return time.Hour
	case self && len(others) < 2:
		return r.direct(ctx, routeProxy)
	case len(others) < 2:
		return r.direct(ctx, routeDirect)
	}
	before := r.tracker.lastPosition()
	reports := checkProxies(ctx, others[:2], before, false)
	a, b, ok := agreeing(reports, before)
	if !ok {
		reports = append(reports, checkProxies(ctx, others[2:], before, false)...)
		a, b, ok = agreeing(reports, before)
	}
	down, working := outage(reports)
	switch {
	case ctx.Err() != nil:
		return time.Hour
	case ok:
		r.failing = time.Time{}
		r.verifyAt = time.Time{}
		r.verified = false
		r.tracker.recordLinearizable(before, commonHeader(a.header, b.header))
		r.setRoute(routePair, a.conn, b.conn)
		return jitter(pairInterval)
	case self:
		return r.direct(ctx, routeProxy)
	case len(down) > 0 && !working:
		return r.awaitEtcd(ctx, down)
	case r.failing.IsZero():
		r.failing = time.Now()
		return jitter(retryInterval / 2)
	case time.Since(r.failing) < proxyGracePeriod:
		return jitter(retryInterval / 2)
	}
	return r.direct(ctx, routeDirect)
}

// candidates returns the usable proxies that rank before this node, and whether
// this node is one itself. While others use it as a proxy, it needs none.
func (r *router) candidates() (others []*proxyConn, self, decided bool) {
	r.state.Lock()
	now := time.Now()
	maps.DeleteFunc(r.penalties, func(_ string, p penalty) bool { return now.After(p.until) })
	all := r.proxies
	decided = r.decided
	_, selfAvoided := r.penalties[selfNode]
	usable := slices.DeleteFunc(slices.Clone(all), func(p kvstore.Proxy) bool {
		_, avoided := r.penalties[p.Node]
		return avoided
	})
	serving := r.serving()
	r.state.Unlock()

	for p, c := range r.conns {
		if !slices.Contains(all, p) {
			c.close()
			delete(r.conns, p)
		}
	}
	if serving {
		return nil, !selfAvoided, decided
	}
	for _, p := range usable {
		if p.Self {
			return others, !selfAvoided, decided
		}
		if r.conns[p] == nil {
			c, err := newProxyConn(p, r.share)
			if err != nil {
				r.log.Warn("cannot use a node as a proxy for a peer's etcd", "node", p.Node, "error", err)
				continue
			}
			r.conns[p] = c
		}
		others = append(others, r.conns[p])
	}
	return others, false, decided
}

// direct takes a route on which this node checks the etcd's health itself.
func (r *router) direct(ctx context.Context, kind routeKind) time.Duration {
	r.setRoute(kind)
	r.probeDirect(ctx)
	r.interval = r.nextProbe(r.interval)
	return r.interval
}

// awaitEtcd handles proxies that cannot read the etcd. Usually no node can, and
// all going direct would only overload it when it returns. So each node tries it
// rarely, and goes direct if it succeeds where the proxies still fail.
func (r *router) awaitEtcd(ctx context.Context, down []report) time.Duration {
	r.failing = time.Time{}
	if r.verified {
		next := r.direct(ctx, routeDirect)
		r.verified = r.etcd.Status().Connected
		return next
	}
	r.tracker.recordFailure(down[0].err)
	var via []*proxyConn
	for _, d := range down {
		via = append(via, d.conn)
	}
	r.setRoute(routeNone, via...)
	if due := !r.verifyAt.IsZero() && time.Now().After(r.verifyAt); due || r.verifyAt.IsZero() {
		r.verified = due && r.probeDirect(ctx)
		r.state.Lock()
		r.verifyAt = time.Now().Add(proxyGracePeriod + rand.N(time.Duration(r.nodes+1)*verifySpread))
		r.state.Unlock()
	}
	return jitter(retryInterval)
}

// report is a proxy's response to a health check.
type report struct {
	conn   *proxyConn
	header *pb.ResponseHeader
	err    error
}

// checkProxies checks proxies concurrently. If fresh is set, they ask the etcd.
func checkProxies(ctx context.Context, conns []*proxyConn, known position, fresh bool) []report {
	reports := make([]report, len(conns))
	ask := func(fresh bool, timeout time.Duration) {
		var asked sync.WaitGroup
		for i, c := range conns {
			if reports[i].conn == nil || errors.Is(reports[i].err, errProbePending) {
				asked.Go(func() {
					header, err := c.check(ctx, known, fresh, timeout)
					reports[i] = report{c, header, err}
				})
			}
		}
		asked.Wait()
	}
	if !fresh {
		// A pending probe on a slow link is no outage, and other proxies would only add
		// to its load. The probe's result is usually enough, without a fresh one.
		for range pendingChecks {
			ask(false, proxyTimeout)
		}
	}
	// The proxy may have to finish one probe, and connect for the next.
	ask(true, wanTimeoutOf(conns, defaultRequestTimeout, 1+rtt.Request))
	return reports
}

// agreeing returns the first two proxies that reach the same etcd, and agree on
// whether it has gone back from a known position.
func agreeing(reports []report, known position) (a, b report, ok bool) {
	for i, b := range reports {
		for _, a := range reports[:i] {
			if a.err == nil && b.err == nil && a.header.GetClusterId() == b.header.GetClusterId() &&
				positionOf(a.header).behind(known) == positionOf(b.header).behind(known) {
				return a, b, true
			}
		}
	}
	return report{}, report{}, false
}

// commonHeader returns the header that two agreeing proxies both confirm.
func commonHeader(a, b *pb.ResponseHeader) *pb.ResponseHeader {
	return &pb.ResponseHeader{
		ClusterId: a.GetClusterId(), Revision: min(a.GetRevision(), b.GetRevision()),
		RaftTerm: min(a.GetRaftTerm(), b.GetRaftTerm()),
	}
}

// outage returns the proxies that respond but cannot read the etcd, and whether
// any other can.
func outage(reports []report) (down []report, working bool) {
	for _, r := range reports {
		switch status.Code(r.err) {
		case codes.OK:
			working = true
		case codeEtcdDown, codes.PermissionDenied:
			down = append(down, r)
		}
	}
	return down, working
}

// probeResult is the outcome of a direct health check.
type probeResult struct {
	begun, ended time.Time
	err          error
}

type runningProbe struct {
	begun time.Time
	done  chan struct{}
}

// probeSince returns the result of a direct health check that began at or after
// since. Concurrent callers share a check. ok is false if ctx ends first.
func (s *Shared) probeSince(ctx context.Context, since time.Time) (result probeResult, ok bool) {
	for {
		s.state.Lock()
		result = s.probed
		if !result.begun.Before(since) {
			s.state.Unlock()
			return result, true
		}
		if s.probing == nil {
			p := &runningProbe{begun: time.Now(), done: make(chan struct{})}
			if !s.spawn(func() { s.runProbe(p) }) {
				s.state.Unlock()
				return result, false
			}
			s.probing = p
		}
		done := s.probing.done
		s.state.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
			return result, false
		}
	}
}

func (s *Shared) runProbe(p *runningProbe) {
	err := s.probe(s.ctx)
	s.state.Lock()
	s.probed = probeResult{begun: p.begun, ended: time.Now(), err: err}
	s.probing = nil
	h := s.history
	s.state.Unlock()
	close(p.done)
	if err != nil && h != nil {
		h.dropClients(errUpstreamLost, func(int64) bool { return true }) // so that they ask why
	}
}

func (s *Shared) probeDirect(ctx context.Context) (reached bool) {
	result, ok := s.probeSince(ctx, time.Now())
	return ok && result.err == nil
}
