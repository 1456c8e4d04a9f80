package resets

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/l7/state"
)

const (
	// The kernel is swept a second time after sweepAgain, because a connect() may have
	// been under way. The proxies check their own dials.
	kernelSweeps = 2
	sweepAgain   = time.Second
	// A sweep that has to wait is tried again at intervals between these two.
	minPoll, maxPoll = 10 * time.Millisecond, time.Second
	// proofAge is how long a reply to a probe shows that a node is alive.
	proofAge = 5 * time.Second
)

// sweeps is a port's remaining sweeps of the kernel, or of the proxies.
type sweeps struct {
	left      int
	notBefore time.Time
	failure   error // of the last attempt
}

func (s *sweeps) isDue(now time.Time) bool { return s.left > 0 && !now.Before(s.notBefore) }

// next returns when to try the next sweep, or the zero time.
func (s *sweeps) next(poll time.Time) time.Time {
	if s.left == 0 {
		return time.Time{}
	}
	return wait.Latest(s.notBefore, poll)
}

// sweep resets the connections of the ports that are ready for it, and returns when to
// be called again.
func (f *Failbacks) sweep(ctx context.Context, read statedb.ReadTxn) (again time.Time) {
	if len(f.due) == 0 {
		f.problems.Set()
		return time.Time{}
	}
	now := time.Now()
	if now.Before(f.holdUntil) {
		return f.holdUntil
	}

	var inKernel, inProxies []*strictPort
	for p := range f.due {
		if !p.isProxied() {
			p.proxies.left = 0
		}
		if len(p.frontends) == 0 {
			p.kernel.left = 0
		}
		if !f.isCertain(p, now) {
			continue
		}
		if p.kernel.isDue(now) && f.isApplied(read, p) {
			inKernel = append(inKernel, p)
		}
		if p.proxies.isDue(now) {
			inProxies = append(inProxies, p)
		}
	}

	if len(inKernel)+len(inProxies) > 0 {
		err := errors.Join(f.sweepProxies(ctx, inProxies), f.sweepKernel(ctx, read, inKernel))
		if ctx.Err() != nil {
			return time.Time{}
		}
		if err != nil {
			f.cfg.Log.Error("failed to reset connections to a standby; will retry", "error", err)
		}
	}
	f.problems.Set(f.failures()...)
	return f.schedule(time.Now())
}

// isCertain reports whether the selected cluster can really take over. A new agent, or
// one that was suspended, takes a dead node for alive at first.
func (f *Failbacks) isCertain(p *strictPort, now time.Time) bool {
	node := identity.NodeName{Cluster: p.selected.Cluster, Node: p.selected.Node}
	return f.cfg.Synced(f.cfg.Cluster) && f.cfg.Synced(node.Cluster) &&
		f.cfg.Verify(node, wait.Latest(p.since, now.Add(-proofAge)))
}

// isApplied reports whether a client that reconnects reaches the selected cluster. A
// frontend that could not be written does not hold up the others.
func (f *Failbacks) isApplied(read statedb.ReadTxn, p *strictPort) bool {
	frontends := f.cfg.Tables.Frontends
	for key := range p.frontends {
		if f.cfg.Selects(key, p.selected.ClusterID) {
			continue
		}
		row, _, ok := frontends.Get(read, frontends.ByKey(key.String()))
		if ok && row.Status().Kind != table.Failed {
			return false
		}
	}
	return true
}

func (f *Failbacks) sweepKernel(ctx context.Context, read statedb.ReadTxn, ports []*strictPort) error {
	if len(ports) == 0 {
		return nil
	}

	// The cluster may fail again during the sweep, and its connections must then stay.
	inStandby := f.standbyConnections(read, ports)
	spared := map[*strictPort]bool{}
	sockets, external, err := f.cfg.Reset(ctx, func(key lb.FrontendKey, backend netip.AddrPort) bool {
		if !inStandby(key, backend) {
			return false
		}
		p := f.byFrontend[key].port
		if !f.cfg.Selects(key, p.selected.ClusterID) {
			spared[p] = true
			return false
		}
		return true
	})
	f.record(ports, sockets, external, 0)

	now := time.Now()
	f.holdUntil = now.Add(sweepGap)
	for _, p := range ports {
		p.kernel.failure = err
		switch {
		case err != nil:
			p.kernel.notBefore = now.Add(minRepeatInterval)
		case spared[p]:
			p.kernel.notBefore = now.Add(min(max(now.Sub(p.since), sweepAgain), maxRepeatInterval))
		default:
			p.kernel = sweeps{left: p.kernel.left - 1, notBefore: now.Add(sweepAgain)}
		}
	}
	return err
}

// standbyConnections selects the connections through the ports' frontends to the
// clusters that they have left.
func (f *Failbacks) standbyConnections(read statedb.ReadTxn, ports []*strictPort) func(lb.FrontendKey, netip.AddrPort) bool {
	t := f.cfg.Tables
	swept := map[lb.FrontendKey]strictFrontend{}
	for _, p := range ports {
		for key := range p.frontends {
			// A local redirect takes the address's connections, whatever the order.
			redirect := key
			redirect.Redirect = true
			if _, _, ok := t.Frontends.Get(read, t.Frontends.ByKey(redirect.String())); key.Outside || !ok {
				swept[key] = f.byFrontend[key]
			}
		}
	}

	return func(key lb.FrontendKey, backend netip.AddrPort) bool {
		frontend, ok := swept[key]
		if !ok || (backend.IsValid() && backend == frontend.proxy) {
			return false
		}

		p := frontend.port
		cluster := f.cfg.Cluster
		if backend.IsValid() {
			cluster = p.clusterOf(read, t, f.cfg.Cluster, backend)
		}
		return p.hasLeft(cluster)
	}
}

func (f *Failbacks) sweepProxies(ctx context.Context, ports []*strictPort) (err error) {
	if len(ports) == 0 {
		return nil
	}
	var failbacks []state.Failback
	for _, p := range ports {
		failbacks = append(failbacks, state.Failback{Port: p.key, Cluster: p.selected.Cluster})
	}

	var waiting []lb.PortKey
	for _, failBack := range f.cfg.Proxies {
		count, behind, failed := failBack(ctx, failbacks)
		f.record(ports, 0, 0, count)
		waiting = append(waiting, behind...)
		err = errors.Join(err, failed)
	}

	now := time.Now()
	for _, p := range ports {
		p.proxies.failure = err
		switch {
		case err != nil:
			p.proxies.notBefore = now.Add(minRepeatInterval)
		case slices.Contains(waiting, p.key):
			p.proxies.notBefore = p.nextPoll(now)
		default:
			p.proxies.left = 0
		}
	}
	return err
}

// nextPoll backs off, because a wait usually ends within milliseconds, but may last as
// long as an outage of etcd.
func (p *strictPort) nextPoll(now time.Time) time.Time {
	return now.Add(min(max(now.Sub(p.since)/8, minPoll), maxPoll))
}

// schedule forgets the finished sweeps, and returns when to try the others.
func (f *Failbacks) schedule(now time.Time) (next time.Time) {
	for p := range f.due {
		poll := p.nextPoll(now)
		at := wait.Earliest(p.kernel.next(poll), p.proxies.next(poll))
		if at.IsZero() {
			delete(f.due, p)
		}
		next = wait.Earliest(next, at)
	}
	return next
}

func (f *Failbacks) record(ports []*strictPort, sockets, external, proxied int) {
	if sockets+external+proxied == 0 {
		return
	}

	var selections []string
	for _, p := range ports {
		selections = append(selections, p.key.String()+"="+p.selected.Cluster)
	}
	slices.Sort(selections)
	f.cfg.Log.Info("reset connections to a standby, because a strict failover order selects another cluster",
		"selected", selections, pathSocket, sockets, pathExternal, external, pathProxy, proxied)
	f.count(sockets, external, proxied)
}

// failures returns the problems of the sweeps that have failed and are still to be done.
func (f *Failbacks) failures() (problems problem.List) {
	for p := range f.due {
		for _, s := range []sweeps{p.kernel, p.proxies} {
			if s.left > 0 && s.failure != nil {
				problems = append(problems, problem.New(problem.Datapath,
					"an active-passive Service may have two writers, because connections to its standby could "+
						"not be reset: %v", s.failure))
			}
		}
	}
	return problems.Sorted()
}
