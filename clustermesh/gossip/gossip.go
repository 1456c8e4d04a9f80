package gossip

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/wait"
)

// Config configures gossip on a node.
type Config struct {
	Self    identity.NodeName
	Address netip.Addr // underlay IP on which both pools listen
	// Port and MeshPort are the UDP and TCP ports of the cluster pool and the
	// mesh pool. They must be the same on all nodes.
	Port, MeshPort uint16
	// Mesh labels all messages, so that two meshes never mix.
	Mesh string
	// Peers lists the peer clusters known at startup. Use SetPeers to update
	// it.
	Peers []string
	// KeyFile holds the mesh's gossip keys. The first is the primary key, used
	// for encryption. A missing file is created with a new key.
	KeyFile string
	// SigningKey is the node's private key. Its public key is published in the
	// node's etcd entry.
	SigningKey ed25519.PrivateKey
	// Incarnation is the agent's incarnation; see identity.Version.
	Incarnation uint64
	// Draining is true if the node is already drained at startup.
	Draining bool
	// Readiness, if not nil, is the node's readiness at startup. ReadinessChanged,
	// if not nil, is called when Readinesses may have another result. It must not
	// block.
	Readiness        *Readiness
	ReadinessChanged func()
	Timing           Timing
	// Echo sends a datapath probe. Responses must be passed to Answered.
	Echo func(to netip.Addr, nonce uint64) error
	// LinkDown, if not nil, reports whether this node has lost its transit link
	// to a peer. It must not block. Call LinksChanged when the result changes.
	LinkDown func(cluster string) bool
	// Deliver receives the entries that other nodes write or withdraw. It must
	// not block.
	Deliver func(Entry)
	// Settled reports whether etcd has delivered this version of an entry or a
	// newer one, so that it no longer needs to be gossiped.
	Settled func(Entry) bool
	// Known reports whether an entry has already been applied to the tables
	// from any source, and whether it has since been withdrawn (gone). For this
	// node's own entries, it reports the local state.
	Known func(Entry) (known, gone bool)
	// Shows reports whether a peer with this export scope may see an entry of this
	// cluster. A withdrawn entry may have no value. If Shows is nil, only peers
	// without a scope see entries. It must not block.
	Shows func(export scope.Namespaces, e Entry) bool
	// Changed receives all rows whenever one changes, and must not modify them.
	// Calls are serialized.
	Changed func([]identity.Liveness, []identity.Reach)
	// OwnView, if not nil, returns a node's row with the findings of this node's
	// own probes, for Overview. It must not block.
	OwnView func(identity.NodeName) identity.Liveness
	// Refused is called with the reason when a cluster's message is rejected.
	Refused func(cluster, key string, reason error)
	// RingChanged, if not nil, is called when a command on this node changes
	// the keyring. It must pass the keyring to the other nodes' LearnRing, through
	// etcd. It runs before the command returns, with no locks held.
	RingChanged func(Ring)
	// Dialer connects to other members, and should tolerate path MTU black
	// holes. If nil, a zero net.Dialer is used.
	Dialer *net.Dialer
	Log    *slog.Logger
	// transport replaces the network in tests.
	transport func(netip.AddrPort, respondFunc) memberlist.Transport
}

// Entry is a delta without its signature.
type Entry struct {
	Node identity.NodeName
	// Key is the etcd key without kvstore.Prefix.
	Key string
	identity.Version
	Withdrawn bool
	Value     []byte
}

func (d *Delta) entry() Entry {
	d = d.opened()
	return Entry{Node: d.Signer(), Key: d.Key, Version: d.Version(), Withdrawn: d.Withdrawn, Value: d.Value}
}

// Intervals of the gossip loop.
const (
	// stepInterval is the time between detector steps while a node is
	// unresponsive, and idleInterval while none is.
	stepInterval = 30 * time.Millisecond
	idleInterval = 200 * time.Millisecond
	// maintenanceInterval is the time between runs of maintain.
	maintenanceInterval = time.Second
	// entryRetention is the minimum time that an entry stays available to pulls,
	// even if etcd has it. aliveRetention is the same for an alive verdict.
	entryRetention = time.Minute
	aliveRetention = 10 * time.Minute
	// incarnationGrace is how long entries from a node's previous incarnation are
	// kept after it announces that its new entries are complete.
	incarnationGrace = 3 * time.Second
	// startupGrace is how long a new agent waits for its pool to form before it
	// acts as a watcher or speaker.
	startupGrace = 500 * time.Millisecond
)

// urgentMembers is the number of members that get an urgent update immediately,
// ahead of the gossip rounds.
const urgentMembers = 16

// Gossip manages a node's membership in its cluster pool and, if the node is a
// speaker, in the mesh pool.
type Gossip struct {
	Config
	inbox  *inbox
	wakeCh chan struct{} // wakes the loop

	// mu guards Peers, the fields below and the state of the parts. It is taken
	// before any memberlist lock, so callbacks that memberlist makes with its
	// locks held (admit, joins and leaves) must not take it. Nothing is sent
	// while it is held; see callQueue.
	mu sync.Mutex

	// The parts. Each uses only those before it.
	deferred *callQueue
	dir      *directory
	coords   *coordinates
	pools    *poolSet
	deltas   *replicator
	facts    *factStore
	verdicts *verdictStore
	keys     *keyManager
	monitor  *monitor
	joiner   *joiner
	speaker  *speakerRole
	reporter *reporter
	outages  *outageReports

	privacy privacy
	// early holds deltas whose signer is not in the directory yet.
	early   map[string]Delta
	backlog backlog
	// dirty is true if the rows must be recomputed.
	dirty bool
	// lastMaintenance is when maintenance last ran. It runs more often until
	// fastJoinUntil, after a peer was added.
	lastMaintenance, fastJoinUntil time.Time
}

// Transition records a state change of a node (CLUSTER/NODE) or a cluster.
type Transition struct {
	At         time.Time
	Subject    string
	From, To   string
	Reason, By string
}

// New returns a Gossip for a node. Call Run to start it.
func New(cfg Config) (*Gossip, error) {
	if cfg.Timing == (Timing{}) {
		cfg.Timing = DefaultTiming()
	}
	if cfg.Dialer == nil {
		cfg.Dialer = &net.Dialer{}
	}
	keys, err := keyFile(cfg.KeyFile).readOrCreate()
	if err != nil {
		return nil, err
	}
	cfg.Peers = slices.Clone(cfg.Peers)
	ring, err := memberlist.NewKeyring(keys.Keys, keys.Keys[0])
	if err != nil {
		return nil, fmt.Errorf("gossip keys of %s: %w", cfg.KeyFile, err)
	}
	coords, err := newCoordinates()
	if err != nil {
		return nil, err
	}
	g := &Gossip{
		Config: cfg, inbox: newInbox(), wakeCh: make(chan struct{}, 1), coords: coords,
		early: map[string]Delta{}, backlog: backlog{byCluster: map[string]*clusterBacklog{}}, dirty: true,
	}
	g.wire(keys, ring)
	g.dir.rebuild()
	return g, nil
}

// wire creates the parts.
func (g *Gossip) wire(keys Ring, ring *memberlist.Keyring) {
	cfg := &g.Config
	markDirty := func() { g.dirty = true }
	g.deferred = &callQueue{}
	g.dir = &directory{cfg: cfg, nodes: map[identity.NodeName]identity.Node{}}
	g.pools = &poolSet{
		cfg: cfg, dir: g.dir, deferred: g.deferred, prober: &probeResponder{dir: g.dir}, onClosed: g.poolClosed,
		common: poolConfig{ring: ring, inbox: g.inbox, state: g.syncState, payload: g.coords.ackPayload},
		active: map[string]*pool{}, closing: map[string]bool{},
	}
	g.deltas = &replicator{cfg: cfg, dir: g.dir, pools: g.pools, deferred: g.deferred, ledger: newLedger()}
	g.facts = &factStore{
		cfg: cfg, deltas: g.deltas, onChange: markDirty,
		byNode: map[identity.NodeName]facts{}, complete: map[identity.NodeName]completed{},
		own: facts{
			Draining: cfg.Draining, Shared: cfg.Draining, Votes: map[string]identity.ReachState{},
			RTTs: map[string]uint32{}, Silent: map[string][]string{}, Readiness: cfg.Readiness, HPKE: announcesHPKE,
		},
	}
	g.verdicts = &verdictStore{
		deltas: g.deltas, onChange: markDirty,
		public: map[identity.NodeName]verdict{}, private: map[identity.NodeName]verdict{},
	}
	g.keys = &keyManager{
		cfg: cfg, mu: &g.mu, pools: g.pools, facts: g.facts, verdicts: g.verdicts,
		keys: keys.Keys, at: keys.At, ring: ring, updated: make(chan struct{}),
		onChange: func() {
			g.refreshFacts(time.Now())
			g.wake()
		},
	}
	g.monitor = &monitor{
		cfg: cfg, dir: g.dir, pools: g.pools, facts: g.facts, verdicts: g.verdicts, deferred: g.deferred,
		detector: newDetector(cfg.Self, cfg.Timing),
	}
	g.joiner = &joiner{cfg: cfg, dir: g.dir, pools: g.pools, facts: g.facts, verdicts: g.verdicts, deferred: g.deferred}
	g.speaker = &speakerRole{
		cfg: cfg, dir: g.dir, pools: g.pools, facts: g.facts, verdicts: g.verdicts,
		detector: g.monitor.detector, coords: g.coords, joiner: g.joiner,
	}
	g.reporter = &reporter{
		cfg: cfg, dir: g.dir, pools: g.pools, facts: g.facts, verdicts: g.verdicts, ledger: g.deltas.ledger,
		rows: map[identity.NodeName]identity.Liveness{}, reaches: map[string]identity.Reach{},
		unvoted: map[string]time.Time{},
	}
	g.privacy = privacy{
		cfg: cfg, pools: g.pools, deltas: g.deltas, facts: g.facts, sealer: newSealer(cfg.Self, cfg.SigningKey),
	}
	g.outages = &outageReports{cfg: cfg, dir: g.dir, pools: g.pools, facts: g.facts, verdicts: g.verdicts}
}

// Run gossips until ctx is done and then leaves gracefully, so that a planned
// agent shutdown quarantines no backends.
func (g *Gossip) Run(ctx context.Context) error {
	if err := g.start(); err != nil {
		return err
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-g.inbox.wake:
		case <-g.wakeCh:
		case <-timer.C:
		case <-ctx.Done():
			return g.stop()
		}
		timer.Reset(g.runOnce(time.Now()))
	}
}

func (g *Gossip) start() error {
	p, err := g.pools.open(clusterPool, g.Port, ClusterProfile())
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pools.active[clusterPool] = p
	g.pools.started = time.Now()
	g.facts.own.Keys = fingerprints(g.keys.keys)
	g.facts.publish(g.pools.started)
	return nil
}

// stop announces a graceful shutdown and leaves the pools.
func (g *Gossip) stop() error {
	g.mu.Lock()
	g.facts.own.Stopping = true
	g.facts.publish(time.Now())
	out := g.deferred.take()
	pools := g.pools.active
	g.pools.active = map[string]*pool{}
	g.mu.Unlock()
	for _, f := range out {
		f()
	}
	g.pools.closers.Wait()
	var errs []error
	for _, name := range []string{meshPool, clusterPool} {
		if p := pools[name]; p != nil {
			errs = append(errs, p.close(true))
			p.wg.Wait()
		}
	}
	return errors.Join(errs...)
}

// runOnce runs one iteration of the loop, and returns the maximum delay until the
// next.
func (g *Gossip) runOnce(now time.Time) time.Duration {
	g.mu.Lock()
	for _, e := range g.inbox.take() {
		g.handle(e)
	}
	busy := g.monitor.step(now)
	g.inbox.calm.Store(!busy)
	g.workOnBacklog()
	behind := !g.backlog.empty()
	if now.Sub(g.lastMaintenance) >= maintenanceInterval || g.speaker.needsUpdate(now) ||
		(now.Before(g.fastJoinUntil) && now.Sub(g.lastMaintenance) >= idleInterval) {
		g.lastMaintenance = now
		g.maintain(now)
	}
	var rows []identity.Liveness
	var reaches []identity.Reach
	changed := (g.dirty || len(g.reporter.unvoted) > 0) && g.reporter.refresh(now)
	if changed {
		rows, reaches = g.reporter.snapshot()
	}
	g.dirty = false
	out := g.deferred.take()
	g.mu.Unlock()
	for _, f := range out {
		f()
	}
	if changed {
		g.Changed(rows, reaches)
	}
	switch {
	case behind:
		return 0
	case busy:
		return stepInterval
	}
	return idleInterval
}

// poolClosed allows a new pool to use the port.
func (g *Gossip) poolClosed(pool string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.pools.closing, pool)
	g.lastMaintenance = time.Time{}
	g.wake()
}

// syncState returns this node's side of a push/pull sync, for memberlist.
func (g *Gossip) syncState(pool string) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.deltas.localState(pool)
}

// wake wakes the loop without blocking.
func (g *Gossip) wake() {
	wait.Notify(g.wakeCh)
}

// Answered records a response to a datapath probe.
func (g *Gossip) Answered(from netip.Addr, nonce uint64, at time.Time) {
	g.inbox.push(event{kind: evEcho, address: from, nonce: nonce, at: at})
}

// LinksChanged signals that Config.LinkDown may have other results now.
func (g *Gossip) LinksChanged() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dirty = true
	g.wake()
}

// SetNodes replaces the list of nodes known from etcd, across all clusters.
func (g *Gossip) SetNodes(nodes []identity.Node) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dir.all = slices.Clone(nodes)
	g.dir.rebuild()
	g.monitor.resetSamples()
	early := g.early
	g.early = map[string]Delta{}
	for _, d := range early {
		g.admit(d, "", time.Now())
	}
	g.lastMaintenance = time.Time{} // there may be new nodes to join
	g.dirty = true
	g.wake()
}

// Publish gossips an entry that this node has written or withdrawn. It must
// have the same version as in etcd. A withdrawn entry's value is passed to
// Config.Shows, and not sent.
func (g *Gossip) Publish(e Entry) {
	d := Delta{Key: e.Key, Incarnation: e.Incarnation, Sequence: e.Sequence, Withdrawn: e.Withdrawn, Value: e.Value}
	if d.Withdrawn {
		d.Value, d.last = nil, e.Value
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.publishEntry(d, time.Now())
	g.wake()
}

// Complete announces that this node has published all its current entries.
func (g *Gossip) Complete() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.facts.own.Complete = true
	g.facts.publish(time.Now())
	g.wake()
}
