// Package resets decides when open TCP connections to the backends of a dead node
// are reset, so that their clients reconnect to a live one. [Failbacks] does the same
// for the standby of an active-passive Service.
//
// [Resets] reads the liveness tables and keeps one outage per dead node. Once an outage
// has lasted for a service's [lb.AnnotationDeadTimeout], and while this node's own
// probes confirm it, it sweeps the node's sockets, NAT entries and proxies. The nodes
// of a disconnected peer are swept at once (removal.go). It tracks no connections,
// and does no work while all nodes are alive. Neither may write rows.
package resets

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/l7/state"
)

const (
	// settleTime is how long gossip needs to catch up after the agent has started or
	// was suspended. Until then, the liveness tables may be stale.
	settleTime = 3 * time.Second
	// suspendThreshold is how late a timer must be for the agent to count as suspended.
	suspendThreshold = 2 * time.Second
	// sweepGap batches the sweeps for nodes that die at almost the same time.
	sweepGap = 250 * time.Millisecond
	// While an outage lasts, sweeps repeat at intervals between these two. They find
	// connection attempts to services that have only dead backends.
	minRepeatInterval, maxRepeatInterval = 5 * time.Second, time.Minute
	// repeatCost keeps repeated sweeps to a hundredth of the time on a busy node.
	repeatCost = 100
)

// Rule is datapath.ResetRule.
type Rule = func(service lb.FrontendKey, backend netip.AddrPort) (since time.Time, due bool)

// Config configures [Resets].
type Config struct {
	Tables *table.Tables
	Self   identity.NodeName
	View   func(statedb.ReadTxn, lb.Name) lb.ServiceView
	// File keeps the outages across a restart of the agent.
	File string
	Log  *slog.Logger

	// Sockets and External reset connections, and return the backend of each.
	Sockets  func(Rule) ([]netip.Addr, error)
	External func(context.Context, Rule) ([]netip.Addr, error)
	// Proxies adds the number of connections that it has reset to counts, by outage.
	Proxies func(ctx context.Context, outages []state.Outage, counts []int) error
}

// Resets resets connections to dead backends.
//
// An HTTP connection without a request to the dead backend stays open. A pending connect is
// aborted, but in a pod only if it has no other backend to move to. A drained node keeps its
// connections after its agent has stopped, until it is powered off. Nothing is reset in an agent's
// first 3 s, but the timeout keeps running while it is down.
type Resets struct {
	cfg Config

	// These belong to Run.
	outages map[identity.NodeName]*outage
	reaches map[string]identity.ReachState
	changed map[identity.NodeName]struct{}
	// wakeAt is when step asked to be called again. No sweep starts before
	// holdUntil, and repeatAt is when one is due even if no timeout has passed.
	wakeAt, holdUntil, repeatAt time.Time
	file                        outageFile

	results
}

// New returns a Resets that does nothing until it is run.
func New(cfg Config) *Resets {
	return &Resets{
		cfg: cfg, file: outageFile{path: cfg.File},
		outages: map[identity.NodeName]*outage{}, reaches: map[string]identity.ReachState{},
		changed: map[identity.NodeName]struct{}{},
	}
}

// Run resets connections until ctx is done.
func (r *Resets) Run(ctx context.Context) error {
	r.restore(time.Now())
	t := r.cfg.Tables
	follow := table.NewFollow(t,
		table.Each(t.Liveness, func(_ statedb.ReadTxn, l identity.Liveness, _ bool) error {
			r.changed[l.NodeName()] = struct{}{}
			return nil
		}),
		table.Each(t.Reaches, r.reachChanged),
		table.Each(t.Nodes, r.nodeChanged),
		table.Each(t.Addresses, r.addressChanged),
		table.Each(t.Peers, func(statedb.ReadTxn, table.Peer, bool) error { return nil }), // for hastenDisconnected
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		r.wakeAt = r.step(ctx, read, time.Now())
		return r.wakeAt, nil
	})
}

// reachChanged marks a cluster's nodes if its state has changed. Most changes of the
// row are to its RTT.
func (r *Resets) reachChanged(read statedb.ReadTxn, reach identity.Reach, gone bool) error {
	if !gone && r.reaches[reach.Cluster] == reach.State {
		return nil
	}
	r.reaches[reach.Cluster] = reach.State
	if gone {
		delete(r.reaches, reach.Cluster)
	}
	rows := r.cfg.Tables.Liveness
	for row := range rows.Prefix(read, rows.ByKey(reach.Cluster+"/")) {
		r.changed[row.Object.NodeName()] = struct{}{}
	}
	return nil
}

// step updates the outages, sweeps if that is due, and returns when to be called again.
func (r *Resets) step(ctx context.Context, read statedb.ReadTxn, now time.Time) time.Time {
	if !r.wakeAt.IsZero() && now.Sub(r.wakeAt) > suspendThreshold {
		r.holdUntil = now.Add(settleTime)
	}
	r.update(read, now)
	r.hastenDisconnected(read, now)
	if next := r.nextSweep(); !next.IsZero() && !now.Before(next) {
		r.sweep(ctx, read, now)
	}
	if err := r.file.save(r.outages, now); err != nil {
		r.cfg.Log.Warn("failed to save the list of dead nodes; a restart would delay connection resets", "error", err)
	}
	if len(r.outages) == 0 {
		r.repeatAt = time.Time{}
		r.problems.Set()
		return time.Time{}
	}
	// Never in the past, or a slow sweep would look like a suspension.
	now = time.Now()
	return wait.Latest(now, wait.Earliest(r.nextSweep(), now.Add(fileRefreshInterval)))
}

// update starts and ends outages.
func (r *Resets) update(read statedb.ReadTxn, now time.Time) {
	t := r.cfg.Tables
	views := r.newViewCache(read)
	for node := range r.changed {
		o := r.outages[node]
		if o != nil && o.restored && now.Before(r.holdUntil) {
			continue // Gossip reports all nodes alive at first.
		}
		delete(r.changed, node)
		row, _, known := t.Liveness.Get(read, t.Liveness.ByKey(node.String()))
		dead := known && node != r.cfg.Self && isDead(row.Object, r.reaches[node.Cluster])
		unverified := dead && row.Object.Probe == identity.ProbePending
		// The row does not show whether the node was removed: gossip and the probes
		// add and drop their findings independently.
		_, _, inMesh := t.Nodes.Get(read, t.Nodes.ByKey(node.String()))
		switch {
		case o == nil && dead:
			o = &outage{Node: node, Since: now, noticed: now, unverified: unverified}
			o.collect(read, t, views)
			r.outages[node] = o
			r.file.dirty = true
		case o == nil:
		case inMesh && !dead:
			r.endOutage(o)
		default:
			o.interrupted = o.interrupted || (unverified && !o.unverified && !o.restored)
			if o.interrupted && dead && row.Object.Probe == identity.ProbeUnreachable {
				o.Since = now
				o.noticed = now
				o.swept = 0
				o.interrupted = false
				r.file.dirty = true
			}
			// Removing a dead node from its cluster does not help its clients.
			o.removed = !dead
			o.restored = false
			o.unverified = unverified
		}
	}
}

func (r *Resets) endOutage(o *outage) {
	delete(r.outages, o.Node)
	r.file.dirty = true
}

// isDead reports whether packets to a node may be lost. This node's own probes
// decide, if they have a finding.
func isDead(node identity.Liveness, cluster identity.ReachState) bool {
	if node.Probe != "" {
		return node.Probe != identity.ProbeReachable
	}
	return node.ReportedDown(cluster)
}

// nextSweep returns when the next sweep is due, or the zero time.
func (r *Resets) nextSweep() time.Time {
	var next time.Time
	for _, o := range r.outages {
		if !o.unverified {
			next = wait.Earliest(wait.Earliest(next, r.repeatAt), o.nextTimeout())
		}
	}
	if next.IsZero() {
		return next
	}
	return wait.Latest(next, r.holdUntil)
}
