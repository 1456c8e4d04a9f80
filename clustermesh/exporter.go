package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// ExporterConfig configures an Exporter.
type ExporterConfig struct {
	// Cluster is the cluster whose services and backends are published. Node is
	// the local node.
	Cluster identity.ClusterInfo
	Node    string
	// Store is the cluster's etcd.
	Store  kvstore.Store
	Tables *table.Tables
	// Synced is closed once the tables hold all the cluster's services, backends
	// and access controls. Until then, nothing is written to etcd.
	Synced <-chan struct{}
	// KnowsBackends, if not nil, reports whether the tables hold the cluster's
	// services, backends and nodes. Unlike the access controls, those are available
	// without etcd, and they are all that gossip needs.
	KnowsBackends func() bool
	// External, if not nil, offers the backends outside the pod network.
	External ExternalBackends
	// Tell sends slice updates by gossip while they cannot be written to etcd.
	Tell func(News)
	// Incarnation returns the start of a node's agent in Unix nanoseconds, or 0 if
	// gossip does not know it. If it is nil, this agent publishes only when elected.
	Incarnation func(node string) uint64
	// WhileLeading, if not nil, runs other leader-only work while this agent is
	// the leader. It must return when its context is done.
	WhileLeading func(context.Context)
	Log          *slog.Logger
}

// Exporter publishes a Kubernetes cluster's exported services and backends to
// its etcd, as cluster-owned services and slices. Every agent runs an Exporter,
// and only the elected leader publishes.
//
// The election uses a key in the same etcd (election.go), because only that
// allows fencing a leader that does not know it has been replaced: every write
// is conditional on the key being unchanged since the writer was elected.
type Exporter struct {
	ExporterConfig
	election election
	// wake is signaled by Observe.
	wake chan struct{}

	mu             sync.Mutex
	state          ExporterState
	leaderProblems problem.List
	// failure is the error of state.LastError, and failingSince when publishing last began to fail.
	failure      error
	failingSince time.Time
	// observations holds the unprocessed etcd changes observed while this agent
	// leads. relisted is true if a listing may have hidden some changes.
	observations []observation
	relisted     bool
	// aheadOfStore holds the slices for which gossip, from any agent, has a newer
	// version than etcd. The next leader rewrites them.
	aheadOfStore map[item]identity.Version
	// storedSlices are those last seen in etcd, and gossipTerm is the highest term
	// seen in gossip; see acting.go.
	storedSlices map[item]struct{}
	gossipTerm   uint64
}

// ExporterState is an Exporter's state, for status output.
type ExporterState struct {
	// Leader is the leader's node name, or empty if there is no known leader.
	Leader string
	// Self is true if the local node is the leader.
	Self bool
	// Since is when the leader was elected.
	Since time.Time
	// Keys is the number of keys that this agent maintains in etcd, or 0 if it
	// is not the leader.
	Keys int
	// LastError explains why publishing is incomplete. It is empty if
	// everything is published.
	LastError string
}

// NewExporter returns an Exporter. Call Run to start it.
func NewExporter(cfg ExporterConfig) *Exporter {
	return &Exporter{
		ExporterConfig: cfg, wake: make(chan struct{}, 1),
		aheadOfStore: map[item]identity.Version{}, storedSlices: map[item]struct{}{},
	}
}

// State returns the exporter's current state.
func (e *Exporter) State() ExporterState {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state
}

// Observe passes watch events for exported keys to the exporter, so that it can
// revert changes by other writers. It never blocks. See
// FollowerConfig.Exported.
func (e *Exporter) Observe(batch kvstore.Batch) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.trackGossiped(batch)
	if !e.state.Self {
		return
	}

	e.relisted = e.relisted || batch.Listed
	for _, ev := range batch.Events {
		if it, ok := itemOf(e.Cluster.Name, ev.Key); ok {
			e.observations = append(e.observations, observation{it, hashValue(ev.Kind == kvstore.EventPut, ev.Value)})
		}
	}
	wait.Notify(e.wake)
}

// takeObservations returns and clears the changes observed since the last call.
func (e *Exporter) takeObservations() (seen []observation, relisted bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	seen = e.observations
	relisted = e.relisted
	e.observations = nil
	e.relisted = false
	return seen, relisted
}

// Settled reports whether etcd has the gossiped version of a slice or a newer
// one, so that gossip can discard the update.
func (e *Exporter) Settled(key string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	it, _ := itemOf(e.Cluster.Name, key)
	_, pending := e.aheadOfStore[it]
	return !pending
}

// maxAheadOfStore limits Exporter.aheadOfStore. Further slices reach etcd with
// their next change.
const maxAheadOfStore = 8192

// trackGossiped records the slices that gossip has but etcd lacks, and clears those
// that etcd has received. Only batches from etcd have a revision. The caller
// must hold mu.
func (e *Exporter) trackGossiped(batch kvstore.Batch) {
	fromEtcd := batch.Revision != 0
	for _, ev := range batch.Events {
		it, ok := itemOf(e.Cluster.Name, ev.Key)
		if !ok || it.slice == "" {
			continue
		}

		if fromEtcd {
			e.storedSlices[it] = struct{}{}
			if ev.Kind == kvstore.EventDelete {
				delete(e.storedSlices, it)
			}
			if _, pending := e.aheadOfStore[it]; !pending {
				continue
			}
		}

		v, _ := identity.VersionOf(ev.Value)
		if !fromEtcd && v.Incarnation <= math.MaxInt64 { // leaves room for later terms
			e.gossipTerm = max(e.gossipTerm, v.Incarnation)
		}

		switch {
		case !fromEtcd && len(e.aheadOfStore) < maxAheadOfStore:
			e.aheadOfStore[it] = v
		case fromEtcd && (ev.Kind == kvstore.EventDelete || !e.aheadOfStore[it].Newer(v)):
			delete(e.aheadOfStore, it)
		}
	}
}

// gossip sends a slice update by gossip, and records that etcd lacks it.
func (e *Exporter) gossip(it item, n News) {
	e.mu.Lock()
	e.aheadOfStore[it] = n.Version
	e.mu.Unlock()
	e.Tell(n)
}

// markSettled records that etcd has the gossiped version or a newer one.
func (e *Exporter) markSettled(it item) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.aheadOfStore, it)
}

// unsettled returns the slices for which gossip and etcd differ.
func (e *Exporter) unsettled() []item {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Keys(e.aheadOfStore))
}

func (e *Exporter) setError(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err == nil {
		e.state.LastError = ""
		return
	}

	if e.state.LastError == "" {
		e.failingSince = time.Now()
	}
	e.failure = err
	e.state.LastError = err.Error()
}

// Problems reports that this agent leads, and has not published everything.
func (e *Exporter) Problems() problem.List {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.state.LastError == "" {
		return nil
	}

	p := problem.New(problem.Export, "some services could not be exported: %s", e.state.LastError).Began(e.failingSince)
	if errors.Is(e.failure, kvstore.ErrUnavailable) {
		p = p.Because(problem.EtcdDown(e.Cluster.Name))
	}
	return problem.List{p}
}

// errDeposed means that another agent is, or may become, the leader.
var errDeposed = errors.New("this agent is no longer the service exporter according to etcd")

// Changes in the tables and in etcd are handled as they happen. In addition,
// items that could not be published are retried every problemInterval, because
// the cause may be a node entry. All items are compared every compareInterval,
// which takes more than a second of CPU with 100,000 endpoints.
const (
	problemInterval = 15 * time.Second
	compareInterval = time.Hour
)

// Bounds of the exponential backoff between failed writes.
const (
	minExportBackoff = 50 * time.Millisecond
	maxExportBackoff = 2 * time.Second
)

// lead publishes until another agent takes over or ctx is done.
func (e *Exporter) lead(
	ctx context.Context, held *kvstore.Held, term uint64, elections <-chan kvstore.Batch,
) error {
	x, err := newExport(e, held.Revision, term)
	if err != nil {
		return err
	}
	defer x.close()
	problems := time.NewTicker(problemInterval)
	compare := time.NewTicker(compareInterval)
	defer problems.Stop()
	defer compare.Stop()
	retry := time.NewTimer(time.Hour)
	defer retry.Stop()
	pauses := wait.NewBackoff(minExportBackoff, maxExportBackoff)
	lost := held.Lost
	for {
		if e.latestGossipTerm() > term {
			return fmt.Errorf("%w: another agent has published in a later term", errDeposed)
		}

		more, err := x.step(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errDeposed):
			return err
		case err != nil:
			retry.Reset(pauses.NextBackOff())
		default:
			pauses.Reset()
		}
		e.report(x, err)
		select {
		case <-more.services:
		case <-more.backends:
		case <-more.routes:
		case <-x.forwardersChanged:
		case <-e.wake:
		case <-retry.C:
		case <-problems.C:
			for it := range x.problems {
				x.dirty[it] = struct{}{}
			}
		case <-compare.C:
			x.compared = false
		case batch, ok := <-elections:
			if !ok {
				return errElectionEnded
			}
			e.election.apply(batch)
			if e.election.leader.revision != held.Revision {
				return errDeposed
			}
		case <-lost:
			// If etcd is reachable, or denies only this node (for example after
			// revocation), another agent can be elected.
			if !storeIsDown(e.Store) {
				return fmt.Errorf("%w: its lease expired", errDeposed)
			}
			lost = nil // etcd is down, so there is no successor: keep publishing by gossip
		case <-ctx.Done():
			return nil
		}
	}
}

// report updates the exporter's state after a step.
func (e *Exporter) report(x *export, err error) {
	if err == nil {
		err = x.problem()
	}
	e.mu.Lock()
	e.state.Keys = len(x.stored)
	e.mu.Unlock()
	e.setError(err)
}
