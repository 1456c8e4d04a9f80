package tunnels

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
)

// ProofsFile is the name of the file in the state directory that has the proven IPs.
const ProofsFile = "proven-nodes.json"

const (
	proofTimeout = 10 * time.Second
	// A node may publish its entry just before it accepts connections, so retries begin early.
	minProofBackoff, maxProofBackoff = 100 * time.Millisecond, 5 * time.Second
	// proofsPerCluster limits the connections that a peer's entries make this node open at once.
	proofsPerCluster = 32
	// inheritedFor leaves time to open a port before an upgraded node closes an IP that worked.
	inheritedFor = time.Hour
	// proofSweepInterval is the interval for forgetting the IPs that no node has any more.
	proofSweepInterval = 10 * time.Minute
	proofSaveDelay     = time.Second
)

// ProofsConfig configures [Proofs].
type ProofsConfig struct {
	Tables *table.Tables
	// Cluster is this node's.
	Cluster string
	// Path is that of ProofsFile.
	Path string
	// Inherited has the IPs that the previous agent sent into the tunnel, with their clusters.
	Inherited map[netip.Addr]identity.ClusterID
	// IsSynced reports whether the node table has all nodes of a cluster.
	IsSynced func(identity.ClusterID) bool
	Log      *slog.Logger
}

// A Prover returns nil if an agent of the node's cluster responds at the node's IP.
type Prover func(context.Context, identity.Node) error

// Proofs finds out whether peers' nodes are at the IPs that they publish. WireGuard accepts a node
// from any IP, so a peer could otherwise name a server's, and receive the pods' packets for it.
//
// A proof holds for as long as the cluster has a node at that IP, so an agent that is down changes
// nothing. The methods are safe for concurrent use. A nil Proofs has proven nothing.
type Proofs struct {
	cfg    ProofsConfig
	follow *table.Follow

	// Only Run uses these. saveAt is zero while no write is scheduled.
	prove                            Prover
	slots                            map[identity.ClusterID]chan struct{}
	running                          sync.WaitGroup
	sweepAt, saveAt, inheritanceEnds time.Time

	mu        sync.Mutex
	proven    map[claim]bool
	unsaved   bool
	inherited map[netip.Addr]identity.ClusterID
	attempts  map[identity.NodeName]*attempt
	changes   chan struct{}
}

// A claim says that an IP is a cluster's.
type claim struct {
	Cluster   string             `json:"cluster"`
	ClusterID identity.ClusterID `json:"clusterID"`
	Address   netip.Addr         `json:"address"`
}

func claimOf(n identity.Node) claim { return claim{n.Cluster, n.ClusterID, n.Address} }

// An attempt repeats the proof of one node until it succeeds.
type attempt struct {
	node    identity.Node
	started time.Time
	cancel  context.CancelFunc
	// err is the last failure. Proofs.mu guards it.
	err error
}

// NewProofs returns the proofs that the previous agent has saved.
// A proof holds for as long as the peer has a node at that IP.
func NewProofs(cfg ProofsConfig) (*Proofs, error) {
	var saved []claim
	if _, err := statefile.Load(ProofsFile, cfg.Path, cfg.Log, statefile.JSON(&saved)); err != nil {
		return nil, err
	}

	p := &Proofs{
		cfg: cfg, slots: map[identity.ClusterID]chan struct{}{},
		sweepAt: time.Now().Add(proofSweepInterval), inheritanceEnds: time.Now().Add(inheritedFor),
		proven: map[claim]bool{}, inherited: cfg.Inherited, attempts: map[identity.NodeName]*attempt{},
		changes: make(chan struct{}),
	}
	for _, c := range saved {
		p.proven[c] = true
	}
	return p, nil
}

// Run proves the IPs of peers' nodes until ctx is done.
func (p *Proofs) Run(ctx context.Context, prove Prover) error {
	p.prove = prove

	ctx, cancel := context.WithCancel(ctx)
	defer p.save()
	defer p.running.Wait()
	defer cancel()

	tables := p.cfg.Tables
	p.follow = table.NewFollow(tables, table.Each(tables.Nodes, func(_ statedb.ReadTxn, n identity.Node, gone bool) error {
		p.track(ctx, n, gone)
		return nil
	}))
	return p.follow.Run(ctx, p.step)
}

// needsProof reports whether a node's published IP is routed. An indirect node has a stand-in.
func needsProof(n identity.Node, ownCluster string) bool {
	return n.Cluster != ownCluster && !n.Path.Indirect()
}

// track starts or stops the attempt for a node whose row has changed.
func (p *Proofs) track(ctx context.Context, n identity.Node, gone bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wanted := !gone && !n.Uninstalled && needsProof(n, p.cfg.Cluster) && !p.proven[claimOf(n)]

	if old := p.attempts[n.NodeName()]; old != nil {
		if wanted && claimOf(old.node) == claimOf(n) && old.node.PeeringPort == n.PeeringPort {
			return
		}
		old.cancel()
		delete(p.attempts, n.NodeName())
	}
	if !wanted {
		return
	}

	if p.slots[n.ClusterID] == nil {
		p.slots[n.ClusterID] = make(chan struct{}, proofsPerCluster)
	}
	slots := p.slots[n.ClusterID]
	a := &attempt{node: n, started: time.Now()}
	ctx, a.cancel = context.WithCancel(ctx)
	p.attempts[n.NodeName()] = a
	p.running.Go(func() { p.repeat(ctx, a, slots) })
}

func (p *Proofs) repeat(ctx context.Context, a *attempt, slots chan struct{}) {
	defer a.cancel()
	pauses := wait.NewBackoff(minProofBackoff, maxProofBackoff)
	pauses.RandomizationFactor = 0.5 // All of this cluster's nodes call a new node at once.
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		limited, cancel := context.WithTimeout(ctx, proofTimeout)
		err := p.prove(limited, a.node)
		cancel()
		<-slots

		p.record(a, err)

		if err == nil || !wait.Sleep(ctx, pauses.NextBackOff()) {
			return
		}
	}
}

func (p *Proofs) record(a *attempt, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a.err = err
	if err != nil {
		return
	}

	if p.attempts[a.node.NodeName()] == a {
		delete(p.attempts, a.node.NodeName())
	}
	p.proven[claimOf(a.node)] = true
	p.unsaved = true
	p.notify()
	p.follow.Again()
}

// step does what is due by the clock.
func (p *Proofs) step(statedb.ReadTxn) (wakeAt time.Time, err error) {
	now := time.Now()
	if !now.Before(p.sweepAt) {
		p.sweep()
		p.sweepAt = now.Add(proofSweepInterval)
	}
	if !p.saveAt.IsZero() && !now.Before(p.saveAt) {
		p.save()
		p.saveAt = time.Time{}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.inherited != nil && !now.Before(p.inheritanceEnds) {
		p.inherited = nil
		p.notify()
	}
	if p.unsaved && p.saveAt.IsZero() {
		p.saveAt = now.Add(proofSaveDelay)
	}
	return wait.Earliest(p.sweepAt, p.saveAt), nil
}

// sweep forgets the IPs that their clusters have given up, because another machine may get them.
func (p *Proofs) sweep() {
	tables := p.cfg.Tables
	for _, c := range p.claims() {
		// The table is read afterwards, so that it has the nodes of a sync that has just ended.
		if !p.cfg.IsSynced(c.ClusterID) {
			continue
		}
		if n, ok := tables.KnownNodes(tables.DB.ReadTxn()).ByAddress(c.Address); ok && claimOf(n) == c {
			continue
		}

		p.mu.Lock()
		delete(p.proven, c)
		p.unsaved = true
		p.mu.Unlock()
	}
}

// claims returns the proven claims, by address.
func (p *Proofs) claims() []claim {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.SortedFunc(maps.Keys(p.proven), func(a, b claim) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Cluster, b.Cluster))
	})
}

func (p *Proofs) save() {
	p.mu.Lock()
	unsaved := p.unsaved
	p.unsaved = false
	p.mu.Unlock()
	if !unsaved {
		return
	}

	data, err := json.Marshal(p.claims())
	if err == nil {
		err = statefile.Save(p.cfg.Path, data)
	}
	if err != nil {
		p.cfg.Log.Warn("failed to save the proven IPs of peers' nodes; will retry", "error", err)
	}
}

// notify signals that holds may have another result. The caller must hold p.mu.
func (p *Proofs) notify() {
	close(p.changes)
	p.changes = make(chan struct{})
}

// changed returns a channel that is closed when holds may have another result.
func (p *Proofs) changed() <-chan struct{} {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changes
}

// holds reports whether a node's IP counts as its cluster's, and whether that can no longer change.
func (p *Proofs) holds(n identity.Node) (holds, final bool) {
	if p == nil {
		return false, true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.proven[claimOf(n)] {
		return true, true
	}
	cluster, inherited := p.inherited[n.Address]
	return inherited && cluster == n.ClusterID, false
}

// failure returns a node whose proof has been failing for longer than it may take, and the reason.
func (p *Proofs) failure(name identity.NodeName) (identity.Node, error) {
	if p == nil {
		return identity.Node{}, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.attempts[name]
	if a == nil || time.Since(a.started) < proofTimeout {
		return identity.Node{}, nil
	}
	return a.node, a.err
}
