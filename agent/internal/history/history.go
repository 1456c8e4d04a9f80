// Package history remembers what has changed in the mesh, as this node saw it: peers and
// nodes that were lost, outages of etcd, drains, upgrades, certificates that expire, and
// Services that moved between clusters.
//
// A [Recorder] derives the condition of each such subject from the tables (services.go,
// mesh.go, certificates.go) and from the proxies' reports (proxies.go, finding.go). A tracker
// turns conditions into events, and damps those that flap (tracker.go). Each node has its own
// journal, and a reader merges those of several nodes (merge.go, overlaps.go).
//
// Silence is no evidence: a missing answer never ends a trouble, and an old one never
// continues it.
//
// It is best-effort. It must not write rows, and nothing that carries traffic depends on it.
package history

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

const (
	// passInterval is the shortest time between two passes, so that a burst of changes to a
	// large Service is counted once.
	passInterval = 500 * time.Millisecond
	// recheckInterval is how often Services in trouble are examined without a change.
	recheckInterval = time.Minute
	// etcdInterval is the longest time between two passes. A shorter outage is no event.
	etcdInterval = settleTime
)

// Config configures a [Recorder].
type Config struct {
	Tables *table.Tables
	Self   identity.NodeName
	// File keeps the history across restarts.
	File string
	View func(statedb.ReadTxn, lb.Name) lb.ServiceView
	// Etcd returns the state of the connection to the cluster's own etcd.
	Etcd func() kvstore.Status
	// Certificates returns those of the gateways, or false while the agent does not know them.
	Certificates func() ([]api.UsedCertificate, bool)
	// Announce receives the events of Services that this node is to tell Kubernetes about.
	// It may be nil.
	Announce func(api.Event)
	Now      func() time.Time
	Log      *slog.Logger
}

// Recorder keeps a node's history. It is safe for concurrent use.
type Recorder struct {
	cfg      Config
	unsaved  chan struct{}
	follower follower

	// These belong to Run.
	proxies   Proxies
	dirty     map[lb.Name]struct{}
	meshDirty bool
	// lostPeers has the peers that this node cannot reach through the tunnel.
	lostPeers map[string]bool
	// findings has what the proxies have found failing, and answers their last reports, by
	// whether it is the gateway's. unanswered is set if one has failed the last poll.
	findings   map[lb.Name]*finding
	answers    map[bool]answer
	unanswered bool
	// deferred has the Services that await evidence, and are examined in every pass.
	deferred map[lb.Name]struct{}
	// told has the Services whose current trouble this node has announced.
	told                                            map[string]bool
	started, passed, polled, rechecked, inventoried time.Time

	mu      sync.Mutex
	tracker *tracker
	journal journal
	// failovers counts those that began since the agent started.
	failovers uint64
	// open is [NodeEvents.Open].
	open []api.Event
}

// New returns a Recorder that has the previous agent's events. Call Run to start it.
func New(cfg Config) *Recorder {
	r := &Recorder{
		cfg: cfg, unsaved: make(chan struct{}, 1), told: map[string]bool{},
		dirty: map[lb.Name]struct{}{}, tracker: newTracker(),
		findings: map[lb.Name]*finding{}, answers: map[bool]answer{}, deferred: map[lb.Name]struct{}{},
	}
	r.follower.started = make(chan struct{})
	r.load()
	return r
}

// Run records changes until ctx is done. Call it once the tables have the clusters' state, or
// what is still missing counts as lost.
func (r *Recorder) Run(ctx context.Context, proxies Proxies) error {
	r.proxies = proxies
	r.started = time.Now()
	for _, f := range r.findings {
		f.confirmed = r.cfg.Now() // The proxies get the usual time to answer.
	}

	var saver sync.WaitGroup
	defer saver.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	saver.Go(func() { r.keepSaved(ctx) })

	t := r.cfg.Tables
	return table.NewFollow(t,
		onService(r, t.Services, func(s lb.Service) lb.Name { return s.Name }),
		onService(r, t.Targets, func(t lb.Target) lb.Name { return t.Port.Service }),
		onService(r, t.Frontends, func(f lb.Frontend) lb.Name { return f.ServicePort.Service }),
		onMesh(r, t.Liveness), onMesh(r, t.Reaches), onMesh(r, t.Drains), onMesh(r, t.Nodes),
	).Run(ctx, func(read statedb.ReadTxn) (time.Time, error) { return r.step(read), nil })
}

func onService[T any](r *Recorder, rows table.Table[T], name func(T) lb.Name) table.Input {
	return table.Each(rows, func(_ statedb.ReadTxn, row T, _ bool) error {
		r.dirty[name(row)] = struct{}{}
		return nil
	})
}

func onMesh[T any](r *Recorder, rows table.Table[T]) table.Input {
	return table.Each(rows, func(statedb.ReadTxn, T, bool) error {
		r.meshDirty = true
		return nil
	})
}

// step makes a pass unless it has just made one, and returns when the next is due.
func (r *Recorder) step(read statedb.ReadTxn) time.Time {
	if next := r.passed.Add(passInterval); time.Now().Before(next) {
		return next
	}
	r.passed = time.Now()

	proxies := r.cfg.Tables.Routes.NumObjects(read)+r.cfg.Tables.RoutedPorts.NumObjects(read) > 0
	if (proxies || len(r.findings) > 0) && r.proxiesDue() {
		r.polled = time.Now()
		r.pollProxies()
	}

	changes, examined, busy := r.pass(read, r.certificatesDue(), r.cfg.Now())
	r.follower.passed(examined, busy)
	for _, c := range changes {
		r.cfg.Log.Info("event: " + c.Describe())
		if c.announce && r.cfg.Announce != nil {
			r.announce(read, c.Event)
		}
	}

	switch {
	case busy:
		return r.passed.Add(passInterval)
	case proxies:
		return r.passed.Add(proxyInterval)
	}
	return r.passed.Add(etcdInterval)
}

// certificatesDue returns the gateways' certificates, or nil if they are not to be examined.
func (r *Recorder) certificatesDue() *[]api.UsedCertificate {
	if time.Since(r.inventoried) < certificatesInterval {
		return nil
	}
	r.inventoried = time.Now()

	all, known := r.cfg.Certificates()
	if !known {
		return nil
	}
	return &all
}

// pass examines what has changed. busy is true while a subject has yet to settle.
func (r *Recorder) pass(
	read statedb.ReadTxn, certificates *[]api.UsedCertificate, now time.Time,
) (changes []change, examined []lb.Name, busy bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A Service's reason depends on the nodes, and its memory on the time.
	if r.tracker.starting || r.meshDirty || time.Since(r.rechecked) >= recheckInterval {
		r.rechecked = time.Now()
		for k, s := range r.tracker.subjects {
			if k.Service != "" && (r.tracker.starting || !s.Current.normal()) {
				r.dirty[lb.ParseName(k.Service)] = struct{}{}
			}
		}
	}

	r.observeEtcd(now)
	if r.meshDirty {
		r.observeMesh(read, now)
	}
	if certificates != nil {
		r.observeCertificates(*certificates, now)
	}

	maps.Copy(r.dirty, r.deferred)
	clear(r.deferred)
	for name := range r.dirty {
		r.observeService(read, name, now)
	}
	examined = r.examined()
	r.dirty = map[lb.Name]struct{}{}
	r.meshDirty = false
	r.tracker.starting = false

	changes, modified := r.tracker.due(now)
	for _, c := range changes {
		r.journal.add(c.Event)
		if c.Kind == api.EventFailover {
			r.failovers++
		}
	}
	if modified {
		wait.Notify(r.unsaved)
	}
	r.open = r.openTroubles()
	return changes, examined, len(r.tracker.unsettled)+len(r.deferred) > 0
}

// Services returns the Services that are down, and then those that have failed over. Unlike
// the events, it neither waits for a change to settle nor damps it.
func (r *Recorder) Services() (all []api.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for k := range r.tracker.troubled {
		if e := r.tracker.subjects[k].Current.Event; k.Service != "" {
			e.Message = e.Describe()
			all = append(all, e)
		}
	}

	slices.SortFunc(all, func(a, b api.Event) int {
		return cmp.Or(cmp.Compare(len(a.To), len(b.To)), cmp.Compare(a.Service, b.Service))
	})
	return all
}

// Failovers counts the events of the kind failover since the agent started.
func (r *Recorder) Failovers() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failovers
}

// PeerReturned returns when a peer was last found reachable again, or the zero time.
func (r *Recorder) PeerReturned(peer string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.tracker.subjects[key{Peer: peer}]
	if s == nil || !s.Current.normal() || s.Current.Baseline {
		return time.Time{}
	}
	return s.Current.At
}

// NodeEvents returns this node's events of the last period, or all if that is 0.
func (r *Recorder) NodeEvents(period time.Duration) NodeEvents {
	r.mu.Lock()
	defer r.mu.Unlock()
	var since time.Time
	if period > 0 {
		since = r.cfg.Now().Add(-period)
	}
	events := r.tracker.markRemoved(r.journal.since(since))
	return NodeEvents{Node: r.cfg.Self.Node, Events: events, Open: r.open, Complete: r.journal.complete}
}
