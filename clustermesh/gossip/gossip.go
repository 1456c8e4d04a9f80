package gossip

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	stdlog "log"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/coordinate"

	"causeway/identity"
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
	Timing   Timing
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
	// Changed receives all rows whenever one changes. Calls are serialized.
	Changed func([]identity.Liveness, []identity.Reach)
	// Refused is called with the reason when a cluster's message is rejected.
	Refused func(cluster, key string, reason error)
	// RingChanged, if not nil, is called when a command on this node changes
	// the keyring, so that it can be persisted in etcd. It runs before the
	// command returns, with no locks held. It is not called for changes made by
	// other nodes.
	RingChanged func(Ring)
	// Dialer connects to other members, and should tolerate path MTU black
	// holes. If nil, a zero net.Dialer is used.
	Dialer *net.Dialer
	Log    *slog.Logger
	// transport replaces the network in tests.
	transport func(netip.AddrPort, answerFunc) memberlist.Transport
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
	return Entry{Node: d.Signer(), Key: d.Key, Version: d.Version(), Withdrawn: d.Withdrawn, Value: d.Value}
}

// Intervals of the gossip loop.
const (
	// stepInterval is the time between detector steps while a node is
	// unresponsive, and idleInterval while none is.
	stepInterval = 30 * time.Millisecond
	idleInterval = 200 * time.Millisecond
	// choresInterval is the time between runs of chores.
	choresInterval = time.Second
	// newsTime is the minimum time that an entry stays available to pulls, even
	// if etcd has it. aliveTime is the same for an alive verdict.
	newsTime  = time.Minute
	aliveTime = 10 * time.Minute
	// settleTime is how long entries from a node's previous incarnation are
	// kept after it announces that its new entries are complete.
	settleTime = 3 * time.Second
	// startTime is how long a new agent waits for its pool to form before it
	// acts as a watcher or speaker.
	startTime = 500 * time.Millisecond
)

// maxTransitions limits the history of state changes.
const maxTransitions = 20

// urgentMembers is the number of members that get an urgent update immediately,
// ahead of the gossip rounds.
const urgentMembers = 16

// Gossip manages a node's membership in its cluster pool and, if the node is a
// speaker, in the mesh pool.
type Gossip struct {
	Config
	inbox *inbox
	work  chan struct{} // wakes the loop
	ring  *memberlist.Keyring
	// admitted holds the nodes allowed in the pools, and ack the payload of
	// probe responses. Both are read with memberlist's locks held.
	admitted atomic.Pointer[admission]
	ack      atomic.Pointer[[]byte]
	coord    *coordinate.Client
	answers  answers

	// mu guards Peers and the fields below. It is taken before any memberlist
	// lock, so callbacks that memberlist makes with its locks held (admit,
	// joins and leaves) must not take it. Nothing is sent while it is held; see
	// Gossip.later.
	mu       sync.Mutex
	pools    map[string]*pool
	ledger   *ledger
	detector *detector
	// nodes holds all nodes known from etcd, and book those of the local
	// cluster and its peers.
	nodes    []identity.Node
	book     map[identity.NodeName]identity.Node
	ownNodes []identity.NodeName // those in book that are in this cluster
	facts    map[identity.NodeName]factsOf
	verdicts map[identity.NodeName]verdict
	// private holds verdicts that no other node could confirm.
	private map[identity.NodeName]verdict
	// early holds deltas whose signer is not in book yet.
	early map[string]Delta
	// keys is the keyring as of ringAt (see Ring). ringNews is closed and
	// replaced when another node's keys may have changed.
	keys     [][]byte
	ringAt   uint64
	ringNews chan struct{}
	own      facts
	sequence uint64
	problem  map[string]string // by pool
	started  time.Time
	stepped  time.Time
	chored   time.Time
	hurried  time.Time // chores run more often until then, after a peer was added
	measured time.Time // when the mesh pool's timeouts last matched the RTT
	told     time.Time // when RTTs were last published
	dirty    bool
	forgot   bool // rows were removed since the last review
	rows     map[identity.NodeName]identity.Liveness
	reaches  map[string]identity.Reach
	// unvoted records since when no speaker has had a vote on a previously
	// reachable cluster.
	unvoted  map[string]time.Time
	history  []Transition
	complete map[identity.NodeName]completed
	// sampled caches the result of samples for each cluster.
	sampled map[string]map[identity.NodeName]netip.Addr
	// closing holds the pools that are being left, which may take a second.
	// Their ports cannot be reused meanwhile.
	closing map[string]bool
	closers sync.WaitGroup
	// out holds calls to make after releasing mu.
	out []func()
}

type factsOf struct {
	facts
	incarnation uint64
}

type completed struct {
	incarnation uint64
	at          time.Time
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
	had, err := keyFile(cfg.KeyFile).readOrMake()
	if err != nil {
		return nil, err
	}
	cfg.Peers = slices.Clone(cfg.Peers)
	ring, err := memberlist.NewKeyring(had.Keys, had.Keys[0])
	if err != nil {
		return nil, fmt.Errorf("gossip keys of %s: %w", cfg.KeyFile, err)
	}
	coord, err := coordinate.NewClient(coordinate.DefaultConfig())
	if err != nil {
		return nil, err
	}
	g := &Gossip{
		Config: cfg, inbox: newInbox(), work: make(chan struct{}, 1), ring: ring, coord: coord, keys: had.Keys,
		ringAt: had.At, ringNews: make(chan struct{}),
		pools: map[string]*pool{}, ledger: newLedger(), detector: newDetector(cfg.Self, cfg.Timing),
		book: map[identity.NodeName]identity.Node{}, facts: map[identity.NodeName]factsOf{},
		verdicts: map[identity.NodeName]verdict{}, private: map[identity.NodeName]verdict{}, early: map[string]Delta{},
		problem: map[string]string{}, rows: map[identity.NodeName]identity.Liveness{},
		reaches: map[string]identity.Reach{}, unvoted: map[string]time.Time{},
		complete: map[identity.NodeName]completed{}, closing: map[string]bool{}, dirty: true,
	}
	g.own = facts{
		Draining: cfg.Draining, Shared: cfg.Draining, Votes: map[string]identity.ReachState{},
		RTTs: map[string]uint32{}, Silent: map[string][]string{},
	}
	g.knowNodes()
	g.setAck()
	return g, nil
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
		case <-g.work:
		case <-timer.C:
		case <-ctx.Done():
			return g.stop()
		}
		timer.Reset(g.once(time.Now()))
	}
}

func (g *Gossip) start() error {
	p, err := g.open(clusterPool, g.Port, ClusterProfile())
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pools[clusterPool], g.started = p, time.Now()
	g.own.Keys = fingerprints(g.keys)
	g.tellFacts(g.started)
	return nil
}

func (g *Gossip) open(name string, port uint16, profile Profile) (*pool, error) {
	label := g.Mesh + "/" + name
	if name == clusterPool {
		label += "/" + g.Self.Cluster
	}
	return openPool(poolConfig{
		name: name, label: label, self: g.Self, address: g.Address, port: port, profile: profile, ring: g.ring,
		admit: g.admit(name), locate: g.locate, state: g.state, payload: func() []byte { return *g.ack.Load() },
		inbox: g.inbox, transport: g.listen, log: g.Log,
	})
}

// listen opens a gossip port, which also responds to Probe.
func (g *Gossip) listen(at netip.AddrPort, log *stdlog.Logger) (memberlist.Transport, error) {
	if g.transport != nil {
		return g.transport(at, g.answerProbe), nil
	}
	return listenAt(at, g.answerProbe, g.Dialer, log)
}

// admit accepts only nodes listed in their cluster's etcd, at the listed
// address.
func (g *Gossip) admit(pool string) func(identity.NodeName, netip.Addr) error {
	return func(name identity.NodeName, address netip.Addr) error {
		if pool == clusterPool && name.Cluster != g.Self.Cluster {
			return fmt.Errorf("node %s belongs to another cluster", name)
		}
		known, ok := g.admitted.Load().nodes[name]
		if !ok {
			return fmt.Errorf("node %s is not in its cluster's etcd, or its cluster is not a peer", name)
		}
		if known != address {
			return fmt.Errorf("node %s is at %s, not at %s", name, known, address)
		}
		return nil
	}
}

// stop announces a graceful shutdown and leaves the pools.
func (g *Gossip) stop() error {
	g.mu.Lock()
	g.own.Stopping = true
	g.tellFacts(time.Now())
	out := g.takeOut()
	pools := g.pools
	g.pools = map[string]*pool{}
	g.mu.Unlock()
	for _, f := range out {
		f()
	}
	g.closers.Wait()
	var errs []error
	for _, name := range []string{meshPool, clusterPool} {
		if p := pools[name]; p != nil {
			errs = append(errs, p.close(true))
			p.busy.Wait()
		}
	}
	return errors.Join(errs...)
}

// once runs one iteration of the loop, and returns the maximum delay until the
// next.
func (g *Gossip) once(now time.Time) time.Duration {
	g.mu.Lock()
	for _, e := range g.inbox.take() {
		g.handle(e)
	}
	busy := g.step(now)
	if now.Sub(g.chored) >= choresInterval || now.Before(g.hurried) && now.Sub(g.chored) >= idleInterval {
		g.chored = now
		g.chores(now)
	}
	var rows []identity.Liveness
	var reaches []identity.Reach
	changed := (g.dirty || len(g.unvoted) > 0) && g.review(now)
	if changed {
		rows, reaches = g.snapshot()
	}
	g.dirty = false
	out := g.takeOut()
	g.mu.Unlock()
	for _, f := range out {
		f()
	}
	if changed {
		g.Changed(rows, reaches)
	}
	if busy {
		return stepInterval
	}
	return idleInterval
}

func (g *Gossip) takeOut() []func() {
	out := g.out
	g.out = nil
	return out
}

// later queues f to be called after mu is released.
func (g *Gossip) later(f func()) { g.out = append(g.out, f) }

// wakeUp wakes the loop without blocking.
func (g *Gossip) wakeUp() {
	select {
	case g.work <- struct{}{}:
	default:
	}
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
	g.wakeUp()
}

// SetNodes replaces the list of nodes known from etcd, across all clusters.
func (g *Gossip) SetNodes(nodes []identity.Node) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.nodes = slices.Clone(nodes)
	g.knowNodes()
	early := g.early
	g.early = map[string]Delta{}
	for _, d := range early {
		g.receive(d, "", time.Now())
	}
	g.chored = time.Time{} // there may be new nodes to join
	g.dirty = true
	g.wakeUp()
}

// Publish gossips an entry that this node has written or withdrawn. It must
// have the same version as in etcd.
func (g *Gossip) Publish(e Entry) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tell(Delta{Key: e.Key, Incarnation: e.Incarnation, Sequence: e.Sequence, Withdrawn: e.Withdrawn, Value: e.Value},
		false, time.Now())
	g.wakeUp()
}

// Complete announces that this node has published all its current entries.
func (g *Gossip) Complete() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.own.Complete = true
	g.tellFacts(time.Now())
	g.wakeUp()
}
