package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/kv"
)

// ExporterConfig configures an Exporter.
type ExporterConfig struct {
	// Cluster is the cluster whose services and backends are published. Node is
	// the local node.
	Cluster identity.ClusterInfo
	Node    string
	// Store is the cluster's etcd.
	Store  kv.Store
	Tables *table.Tables
	// Synced is closed once the tables hold all the cluster's services and
	// backends. Until then, nothing is published or deleted.
	Synced <-chan struct{}
	// Tell sends slice updates by gossip while they cannot be written to etcd.
	Tell func(News)
	// Meanwhile, if not nil, runs other leader-only work while this agent is
	// the leader. It must return when its context is done.
	Meanwhile func(context.Context)
	Log       *slog.Logger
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
	// wake is told when something was observed.
	wake chan struct{}

	mu    sync.Mutex
	state ExporterState
	// seen is what the store was seen to be changed to while this agent leads, and nobody has looked at; relisted, that a listing may have hidden some.
	seen     []sighting
	relisted bool
	// news are the slices of which gossip has a newer version than the store, whoever told it: who publishes next writes them once more.
	news map[item]identity.Version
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
	return &Exporter{ExporterConfig: cfg, wake: make(chan struct{}, 1), news: map[item]identity.Version{}}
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
func (e *Exporter) Observe(batch kv.Batch) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.noteNews(batch)
	if !e.state.Self {
		return
	}
	e.relisted = e.relisted || batch.Listed
	for _, ev := range batch.Events {
		if it, ok := itemOf(e.Cluster.Name, ev.Key); ok {
			e.seen = append(e.seen, sighting{it, sightOf(ev.Kind == kv.EventPut, ev.Value)})
		}
	}
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// observed takes what was observed since the last call.
func (e *Exporter) observed() (seen []sighting, relisted bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	seen, relisted = e.seen, e.relisted
	e.seen, e.relisted = nil, false
	return seen, relisted
}

// Settled reports whether etcd has the gossiped version of a slice or a newer
// one, so that gossip can discard the update.
func (e *Exporter) Settled(key string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	it, _ := itemOf(e.Cluster.Name, key)
	_, news := e.news[it]
	return !news
}

// maxNews bounds the slices that are remembered to be news. Of more the store gets what changes next.
const maxNews = 8192

// noteNews notes what gossip has that the store has not, and what the store has got. Only what the store says has a revision. Needs mu.
func (e *Exporter) noteNews(batch kv.Batch) {
	for _, ev := range batch.Events {
		it, ok := itemOf(e.Cluster.Name, ev.Key)
		if _, pending := e.news[it]; !ok || it.slice == "" || batch.Revision != 0 && !pending {
			continue
		}
		v, _ := identity.VersionOf(ev.Value)
		switch {
		case batch.Revision == 0 && len(e.news) < maxNews:
			e.news[it] = v
		case batch.Revision != 0 && (ev.Kind == kv.EventDelete || !e.news[it].Newer(v)):
			delete(e.news, it)
		}
	}
}

// tell hands news of a slice to gossip, and notes that the store does not have them.
func (e *Exporter) tell(it item, n News) {
	e.mu.Lock()
	e.news[it] = n.Version
	e.mu.Unlock()
	e.Tell(n)
}

// settle notes that the store has what gossip has, or something newer.
func (e *Exporter) settle(it item) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.news, it)
}

// unsettled returns the slices of which gossip has something else than the store.
func (e *Exporter) unsettled() []item {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Keys(e.news))
}

func (e *Exporter) setError(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.state.LastError = ""
	if err != nil {
		e.state.LastError = err.Error()
	}
}

// errDeposed says that another agent publishes now, or may.
var errDeposed = errors.New("this agent is no longer the service exporter according to etcd")

// What the tables and the store's watch tell is looked at when they do. Beside that, what could not be published is tried again every problemInterval, since
// the reason may be a node's, and everything is compared every compareInterval: with 100,000 endpoints that takes a processor for more than a second.
const (
	problemInterval = 5 * time.Minute
	compareInterval = time.Hour
)

// Pauses between two attempts to write: the first, doubled each time, up to the longest.
const (
	firstExportPause   = 50 * time.Millisecond
	longestExportPause = 2 * time.Second
)

// lead publishes until another agent does, or ctx ends.
func (e *Exporter) lead(ctx context.Context, held *kv.Held, term uint64, elections <-chan kv.Batch) error {
	x, err := newExport(e, held.Revision, term)
	if err != nil {
		return err
	}
	defer x.close()
	problems, compare := time.NewTicker(problemInterval), time.NewTicker(compareInterval)
	defer problems.Stop()
	defer compare.Stop()
	retry := time.NewTimer(time.Hour)
	defer retry.Stop()
	pause, lost := firstExportPause, held.Lost
	for {
		more, err := x.step(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errDeposed):
			return err
		case err != nil:
			retry.Reset(pause)
			pause = min(2*pause, longestExportPause)
		default:
			pause = firstExportPause
		}
		e.report(x, err)
		select {
		case <-more.services:
		case <-more.backends:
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
			if e.election.see(batch); e.election.leader.revision != held.Revision {
				return errDeposed
			}
		case <-lost:
			// A node that etcd denies, such as a revoked one, has a successor too.
			if s := e.Store.Status(); s.Connected || s.Denied {
				return fmt.Errorf("%w: its lease expired", errDeposed)
			}
			lost = nil // nobody else can be elected where the store is away for all, and who was is who tells gossip
		case <-ctx.Done():
			return nil
		}
	}
}

// report says how the publishing is.
func (e *Exporter) report(x *export, err error) {
	if err == nil {
		err = x.problem()
	}
	e.mu.Lock()
	e.state.Keys = len(x.stored)
	e.mu.Unlock()
	e.setError(err)
}
