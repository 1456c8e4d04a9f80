package resets

import (
	"context"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// sweep resets the connections of all outages whose timeout has passed.
func (r *Resets) sweep(ctx context.Context, read statedb.ReadTxn, now time.Time) {
	var list []*outage
	var reports []state.Outage
	index := newPrefixIndex()
	youngest := never
	views := r.newViewCache(read)
	for _, o := range r.outages {
		if o.unverified {
			continue
		}
		if next := o.nextTimeout(); !next.IsZero() && !now.Before(next) {
			o.collect(read, r.cfg.Tables, views) // Annotations and backends may have changed.
		}
		o.swept = now.Sub(o.Since)
		youngest = min(youngest, o.swept)
		for _, p := range o.Prefixes {
			index.add(p, o)
		}
		list = append(list, o)
		reports = append(reports, state.Outage{
			Cluster: o.Node.Cluster, Node: o.Node.Node, Lasted: o.swept, Silence: now.Sub(o.noticed),
		})
	}

	rule := r.rule(read, index)
	proxied := make([]int, len(list))
	proxyErr := r.cfg.Proxies(ctx, reports, proxied)
	began := time.Now()
	sockets, socketErr := r.cfg.Sockets(rule)
	cost := time.Since(began)
	external, externalErr := r.cfg.External(ctx, rule)
	if ctx.Err() != nil {
		return
	}
	r.reportErrors(proxyErr, socketErr, externalErr)

	bySocket := index.count(sockets)
	byExternal := index.count(external)
	for i, o := range list {
		r.record(o, bySocket[o], byExternal[o], proxied[i])
		if o.removed && o.nextTimeout().IsZero() {
			r.endOutage(o)
		}
	}
	now = time.Now()
	r.holdUntil = now.Add(sweepGap)
	r.repeatAt = now.Add(max(min(max(youngest/10, minRepeatInterval), maxRepeatInterval), repeatCost*cost))
}

// rule selects the connections whose own service's timeout has passed.
func (r *Resets) rule(read statedb.ReadTxn, index *prefixIndex) Rule {
	timeouts := map[lb.FrontendKey]time.Duration{}
	return func(service lb.FrontendKey, backend netip.AddrPort) (time.Time, bool) {
		o := index.find(backend.Addr())
		if o == nil {
			return time.Time{}, false
		}
		timeout, known := timeouts[service]
		if !service.Address.IsValid() {
			timeout = o.Direct[backend]
		} else if !known {
			timeout = r.timeoutAt(read, service)
			timeouts[service] = timeout
		}
		return o.noticed, timeout > 0 && o.swept >= timeout
	}
}

// timeoutAt returns the timeout of the service at an address, or 0 if there is none.
func (r *Resets) timeoutAt(read statedb.ReadTxn, key lb.FrontendKey) time.Duration {
	frontends := r.cfg.Tables.Frontends
	row, _, ok := frontends.Get(read, frontends.ByKey(table.FrontendKey(lb.Frontend{FrontendKey: key})))
	if !ok {
		return 0
	}
	return r.cfg.View(read, row.Object.ServicePort.Service).DeadTimeout()
}

func (x *prefixIndex) count(backends []netip.Addr) map[*outage]int {
	counts := map[*outage]int{}
	for _, a := range backends {
		counts[x.find(a)]++
	}
	return counts
}

func (r *Resets) record(o *outage, sockets, external, proxied int) {
	if sockets+external+proxied == 0 {
		return
	}
	r.cfg.Log.Warn("reset connections to the backends of a dead node",
		"deadNode", o.Node.String(), "deadFor", o.swept.Round(100*time.Millisecond),
		pathSocket, sockets, pathExternal, external, pathProxy, proxied)
	r.count(sockets, external, proxied)
}

func (r *Resets) reportErrors(errs ...error) {
	var problems problem.List
	for _, err := range errs {
		if err != nil {
			r.cfg.Log.Error("failed to reset connections to dead backends; will retry", "error", err)
			problems = append(problems,
				problem.New(problem.Datapath,
					"connections to dead backends may hang, because they could not be reset: %v", err))
		}
	}
	r.problems.Set(problems...)
}
