package servicestate

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

const (
	// publisherTTL is how long PublisherKey outlives an agent that has died.
	publisherTTL = 15 * time.Second
	// retryInterval is the pause after a failed write. It is also how often the nodes that
	// have findings are checked for being alive.
	retryInterval  = 2 * time.Second
	releaseTimeout = time.Second
	// maxOps is the limit of kvstore.Store.Txn.
	maxOps = 128
)

// Source is this node's view of the global Services.
type Source interface {
	// Settled returns the event that has led to a Service's state. Its Kind is empty if the
	// Service is not global. known is false while the state has yet to settle.
	Settled(lb.Name) (e api.Event, known bool)
	// Started is closed once the states of an agent's start have had the time to settle.
	Started() <-chan struct{}
}

// Config configures a [Publisher].
type Config struct {
	Self   identity.NodeName
	Store  kvstore.Store
	Tables *table.Tables
	Source Source
	Log    *slog.Logger
}

// Publisher is an agent's part. It is safe for concurrent use.
type Publisher struct {
	cfg                 Config
	ownChanged, touched chan struct{}

	mu  sync.Mutex
	own findings
	// dirty has the Services whose records may be outdated. It is nil unless this agent leads.
	dirty map[lb.Name]struct{}
}

// NewPublisher returns a Publisher whose Report method must be called.
func NewPublisher(cfg Config) *Publisher {
	return &Publisher{cfg: cfg, ownChanged: make(chan struct{}, 1), touched: make(chan struct{}, 1), own: findings{}}
}

// Touch notes that the Source may have another state for these Services.
func (p *Publisher) Touch(names []lb.Name) {
	p.mu.Lock()
	for _, name := range names {
		p.noteFinding(name)
	}
	p.mu.Unlock()

	p.markDirty(names...)
	wait.Notify(p.touched)
}

func (p *Publisher) markDirty(names ...lb.Name) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dirty == nil {
		return
	}
	for _, name := range names {
		p.dirty[name] = struct{}{}
	}
}

// swapDirty returns the dirty Services, and continues with next.
func (p *Publisher) swapDirty(next map[lb.Name]struct{}) []lb.Name {
	p.mu.Lock()
	defer p.mu.Unlock()
	names := slices.Collect(maps.Keys(p.dirty))
	p.dirty = next
	return names
}

func (p *Publisher) awaitSource(ctx context.Context) bool {
	select {
	case <-p.cfg.Source.Started():
		return true
	case <-ctx.Done():
		return false
	}
}

// term is the work of the elected agent.
type term struct {
	*Publisher
	// stored has the records in etcd.
	stored  map[lb.Name]string
	reports map[string]report
	// held is nil until the records are complete.
	held *kvstore.Held
}

// report is another node's findings.
type report struct {
	findings findings
	state    identity.LivenessState
}

// Lead keeps the records until ctx is done. It watches them too, and so repairs them after a
// loss of etcd's data, or a late write of its predecessor.
func (p *Publisher) Lead(ctx context.Context) {
	for p.awaitSource(ctx) && p.awaitAccess(ctx) {
		if denied := p.runTerm(ctx); !denied {
			return
		}
	}
}

// runTerm keeps the records until ctx is done, or etcd withdraws the access to them.
func (p *Publisher) runTerm(ctx context.Context) (denied bool) {
	ctx, endWatch := context.WithCancel(ctx)
	defer endWatch()

	t := &term{Publisher: p, stored: map[lb.Name]string{}, reports: map[string]report{}}
	defer t.release(ctx)
	p.swapDirty(map[lb.Name]struct{}{})
	defer p.swapDirty(nil)
	for s := range p.cfg.Tables.Services.Objects(p.cfg.Tables.DB.ReadTxn()) {
		if s.Cluster == p.cfg.Self.Cluster && s.Global {
			p.markDirty(s.Name)
		}
	}

	batches := p.cfg.Store.Watch(ctx, Prefix)
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	listed := false
	failing := false
	for {
		select {
		case batch, open := <-batches:
			if !open {
				return false
			}
			t.apply(ctx, batch)
			listed = listed || batch.Listed
		case <-p.touched:
		case <-retry.C:
			if p.lostAccess(ctx) {
				return true
			}
			t.checkReporters()
			failing = false
		}
		if !listed || failing {
			continue
		}

		if err := t.sync(ctx); err != nil {
			p.cfg.Log.Debug("failed to publish the states of global Services; retrying", "error", err)
			failing = true
		}
	}
}

// awaitAccess waits until this node may read the keys. During an upgrade, etcd grants that only
// when a member has been replaced, and a denied watch would be reported as a fault of etcd.
func (p *Publisher) awaitAccess(ctx context.Context) bool {
	for {
		if _, err := p.cfg.Store.Get(ctx, PublisherKey); err == nil || errors.Is(err, kvstore.ErrNotFound) {
			return true
		}
		if !wait.Sleep(ctx, retryInterval) {
			return false
		}
	}
}

// lostAccess reports whether etcd denies these keys, as it does once a rollback has replaced a member.
func (p *Publisher) lostAccess(ctx context.Context) bool {
	if !p.cfg.Store.Status().Denied {
		return false
	}
	_, err := p.cfg.Store.Get(ctx, PublisherKey)
	return errors.Is(err, kvstore.ErrDenied)
}

func (t *term) apply(ctx context.Context, batch kvstore.Batch) {
	for _, e := range batch.Events {
		name, isRecord := ServiceOf(e.Key)
		node, isReport := strings.CutPrefix(e.Key, NodesPrefix)

		switch {
		case isRecord && e.Kind == kvstore.EventPut:
			t.stored[name] = string(e.Value)
			t.markDirty(name)
		case isRecord:
			delete(t.stored, name)
			t.markDirty(name)
		case isReport && node != t.cfg.Self.Node:
			t.setReport(node, report{decodeFindings(e.Value), t.stateOfNode(node)})
		case e.Key == PublisherKey && e.Kind == kvstore.EventDelete && t.held != nil && e.Revision > t.held.Revision:
			t.release(ctx)
		}
	}
}

func (t *term) setReport(node string, next report) {
	for _, r := range []report{t.reports[node], next} {
		for service := range r.findings {
			t.markDirty(lb.ParseName(service))
		}
	}

	t.reports[node] = next
	if len(next.findings) == 0 {
		delete(t.reports, node)
	}
}

// stateOfNode counts a node as alive unless gossip knows better, or it has been removed.
func (t *term) stateOfNode(node string) identity.LivenessState {
	tables := t.cfg.Tables
	read := tables.DB.ReadTxn()
	name := identity.NodeName{Cluster: t.cfg.Self.Cluster, Node: node}
	if _, known := tables.KnownNodes(read).ByName(name); !known {
		return identity.NodeLeft
	}
	if row, _, ok := tables.Liveness.Get(read, tables.Liveness.ByKey(name.String())); ok {
		return row.Object.State
	}
	return identity.NodeAlive
}

// checkReporters follows the nodes' liveness, because their keys outlive them for minutes.
func (t *term) checkReporters() {
	for node, r := range t.reports {
		if state := t.stateOfNode(node); state != r.state {
			t.setReport(node, report{r.findings, state})
		}
	}
}

// record returns what a Service's record should be, or "" for none. While the state is
// changing, that is the stored one.
func (t *term) record(name lb.Name) string {
	e, known := t.cfg.Source.Settled(name)
	switch {
	case !known:
		return t.stored[name]
	case e.Kind == "":
		return ""
	}

	state := stateOf(e)
	service := name.String()
	for _, r := range t.reports {
		found, ok := r.findings[service]
		switch {
		case !ok || r.state == identity.NodeDead || r.state == identity.NodeLeft:
			// A dead node has no clients.
		case r.state == identity.NodeAgentDown:
			// Its proxy goes on, and nobody knows whether the requests still fail.
			state = worse(state, State{Kind: Unknown})
		default:
			state = worse(state, found)
		}
	}
	return state.encode()
}

// sync writes the records that differ, and then vouches for them.
func (t *term) sync(ctx context.Context) error {
	names := t.swapDirty(map[lb.Name]struct{}{})
	var ops []kvstore.Op
	for _, name := range names {
		key := RecordsPrefix + name.String()
		switch want := t.record(name); want {
		case t.stored[name]:
		case "":
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
		default:
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: []byte(want)})
		}
	}

	for chunk := range slices.Chunk(ops, maxOps) {
		if err := t.cfg.Store.Txn(ctx, nil, chunk); err != nil {
			t.markDirty(names...)
			t.release(ctx) // For example, etcd is full. The records are not current.
			return err
		}
		t.noteWritten(chunk)
	}
	return t.hold(ctx)
}

// noteWritten keeps records from being written again before the watch has delivered them.
func (t *term) noteWritten(ops []kvstore.Op) {
	for _, op := range ops {
		name, _ := ServiceOf(op.Key)
		t.stored[name] = string(op.Value)
		if op.Kind == kvstore.OpDelete {
			delete(t.stored, name)
		}
	}
}

func (t *term) hold(ctx context.Context) error {
	if t.held != nil && !wait.IsClosed(t.held.Lost) {
		return nil
	}
	t.release(ctx)

	held, err := t.cfg.Store.Hold(ctx, PublisherKey, []byte("{}"), publisherTTL)
	if errors.Is(err, kvstore.ErrConflict) {
		return nil // The predecessor's key expires soon, and the records are kept meanwhile.
	}
	t.held = held
	return err
}

func (t *term) release(ctx context.Context) {
	if t.held == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	_ = t.held.Release(ctx) // Otherwise it expires.
	t.held = nil
}
