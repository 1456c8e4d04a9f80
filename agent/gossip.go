package agent

import (
	"context"
	"crypto/ed25519"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	gatewaypath "causeway/agent/internal/gateway/path"
	"causeway/agent/internal/gossipapi"
	"causeway/agent/internal/keyring"
	"causeway/agent/internal/liveness"
	"causeway/agent/internal/outages"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/clustermesh/visibility"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/codec"
	"causeway/internal/problem"
	"causeway/internal/scope"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/lb"
)

// gossipPart connects gossip to the tables. It is a channel for entries, like
// etcd, and the source of node liveness.
type gossipPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	refusals    *table.Refusals
	store       kvstore.Store
	channels    *peers.Channels
	node        identity.Node
	signingKey  ed25519.PrivateKey
	gatewayPath *gatewaypath.Path
	echo        *datapath.Echo
	linkDown    func(cluster string) bool

	// exportSettled reports whether etcd has an entry that this node has gossiped as
	// the cluster's exporter.
	exportSettled callback[func(key string) bool]

	self     identity.NodeName
	member   *gossip.Gossip
	liveness *liveness.Writer
	// complete is signaled when all of this node's entries are in the
	// publications table.
	complete chan struct{}
	// ringChanged is signaled when the gossip keys are changed on this node.
	ringChanged chan struct{}
}

func (p *gossipPart) Start(_ context.Context, r *runner) (err error) {
	r.require(&p.exportSettled)

	p.self = p.node.NodeName()
	tables := liveness.Tables{DB: p.tables.DB, Liveness: p.tables.Liveness, Reaches: p.tables.Reaches}
	p.liveness = liveness.NewWriter(tables, p.self)
	p.complete = make(chan struct{}, 1)
	p.ringChanged = make(chan struct{}, 1)
	_, err = os.Stat(p.drainedFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	c := p.cfg.Gossip
	drained := err == nil
	p.member, err = gossip.New(gossip.Config{
		Self: p.self, Address: p.cfg.Node.Address, Port: c.Port, MeshPort: c.MeshPort, Mesh: c.Mesh, KeyFile: c.KeyFile,
		SigningKey: p.signingKey, Incarnation: p.node.Incarnation, Draining: drained,
		Readiness: new(p.gatewayPath.InitialReadiness()), ReadinessChanged: p.gatewayPath.Reelect,
		Echo: p.echo.Send, LinkDown: p.linkDown,
		Deliver: p.deliver, Settled: p.settled, Known: p.known, Changed: p.liveness.SetGossip,
		OwnView: p.liveness.Row, Shows: p.shows,
		RingChanged: func(gossip.Ring) { wait.Notify(p.ringChanged) }, Dialer: etcd.NewDialer(),
		Refused: p.refusals.AddMessage, Log: p.log.With("from", "gossip"),
	})
	if err != nil {
		return err
	}

	p.member.SetZone(p.cfg.Node.Zone)
	if secret, err := os.ReadFile(p.sealSecretFile()); err == nil { // otherwise etcd delivers it
		p.member.SetSealSecret(secret)
	}
	r.Go(p.member.Run, p.follow)
	r.Go(func(ctx context.Context) error { return p.gatewayPath.Run(ctx, p.member) })
	return nil
}

func (p *gossipPart) problems() problem.List {
	return slices.Concat(p.member.Overview().Problems, p.liveness.Problems())
}

// follower returns the follower of a cluster, or nil if it is not watched.
func (p *gossipPart) follower(cluster string) *clustermesh.Follower {
	if c := p.channels.Get(cluster); c != nil {
		return c.Follower
	}
	return nil
}

// nodesPausePerNode is the minimum time between two lists of nodes for gossip, per
// node. Each list costs time in proportion to the mesh, so without the pause a
// burst of changes, such as the first sync, would cost quadratic time.
const nodesPausePerNode = 50 * time.Microsecond

// follow passes the known nodes and this node's publications to gossip.
func (p *gossipPart) follow(ctx context.Context) error {
	t := p.tables
	moved := true
	complete := false
	var notBefore time.Time
	follow := table.NewFollow(t,
		table.Each(t.Nodes, func(statedb.ReadTxn, identity.Node, bool) error {
			moved = true
			return nil
		}),
		table.Each(t.Publications, func(_ statedb.ReadTxn, pub table.Publication, gone bool) error {
			p.publish(pub, gone)
			return nil
		}),
		table.When(func() <-chan struct{} { return p.complete }, func(statedb.ReadTxn) error {
			complete = true
			return nil
		}),
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		if moved && time.Now().Before(notBefore) {
			again = notBefore
		} else if moved {
			nodes := make([]identity.Node, 0, t.Nodes.NumObjects(read))
			for row := range t.Nodes.All(read) {
				nodes = append(nodes, row.Object)
			}
			p.member.SetNodes(nodes)
			moved, notBefore = false, time.Now().Add(time.Duration(len(nodes))*nodesPausePerNode)
		}
		if complete {
			p.member.Complete()
		}
		return again, nil
	})
}

// publish gossips one of this node's entries.
func (p *gossipPart) publish(pub table.Publication, gone bool) {
	e, ok := entryOf(pub)
	if !ok {
		return
	}
	e.Node = p.self
	e.Withdrawn = gone
	p.member.Publish(e)
}

// shows reports whether a peer gets an entry from etcd unchanged.
func (p *gossipPart) shows(export scope.Namespaces, e gossip.Entry) bool {
	read := p.tables.DB.ReadTxn()
	key := kvstore.Prefix + e.Key
	return visibility.ShowsWhole(export, key, e.Value, func(namespace string) bool {
		local, known := p.tables.LocalNamespace(read, p.self.Cluster, namespace)
		// A starting agent has its pods before it has listed their Namespaces.
		return local || (!known && namespace != "" && p.cfg.Kubernetes.Enabled())
	})
}

// publishNews gossips an entry that is not among the publications, such as a
// cluster-owned slice.
func (p *gossipPart) publishNews(n clustermesh.News) {
	p.member.Publish(gossip.Entry{
		Node: p.self, Key: strings.TrimPrefix(n.Key, kvstore.Prefix), Version: n.Version, Withdrawn: n.Withdrawn,
		Value: n.Value,
	})
}

// entryOf converts a publication to a gossip entry. Only addresses, claims and
// slices are gossiped.
func entryOf(p table.Publication) (e gossip.Entry, ok bool) {
	key := strings.TrimPrefix(p.Key, kvstore.Prefix)
	if kind, _, _ := strings.Cut(key, "/"); (kind != "addresses" && kind != "claims" && kind != "slices") ||
		p.Value == "" {
		return e, false
	}
	e.Key, e.Value = key, []byte(p.Value)
	return e, codec.Unmarshal(e.Value, &e.Version) == nil
}

// deliver passes an update to the follower of its cluster.
func (p *gossipPart) deliver(e gossip.Entry) {
	if f := p.follower(e.Node.Cluster); f != nil {
		f.Offer(clustermesh.News{
			Node: e.Node.Node, Key: kvstore.Prefix + e.Key, Version: e.Version, Withdrawn: e.Withdrawn, Value: e.Value,
		})
	}
}

func (p *gossipPart) settled(e gossip.Entry) bool {
	if key := kvstore.Prefix + e.Key; e.Node == p.self && lb.OfClusterKey(key) {
		return p.exportSettled.get()(key)
	}
	if e.Node == p.self {
		row, _, ok := p.tables.Publications.Get(p.tables.DB.ReadTxn(),
			p.tables.Publications.ByKey(kvstore.Prefix+e.Key))
		if !ok { // Until etcd is back, only gossip has the withdrawal.
			return p.store.Status().Connected
		}
		return row.Status().Kind == table.Done
	}
	f := p.follower(e.Node.Cluster)
	return f == nil || f.Settled(kvstore.Prefix+e.Key)
}

func (p *gossipPart) known(e gossip.Entry) (known, gone bool) {
	if e.Node == p.self && lb.OfClusterKey(kvstore.Prefix+e.Key) {
		return true, false // only the current exporter may withdraw it
	}
	if e.Node == p.self {
		_, _, ok := p.tables.Publications.Get(p.tables.DB.ReadTxn(), p.tables.Publications.ByKey(kvstore.Prefix+e.Key))
		return ok, !ok
	}
	f := p.follower(e.Node.Cluster)
	if f == nil {
		return true, false // the cluster is not watched
	}
	return f.Known(kvstore.Prefix+e.Key, e.Version, e.Withdrawn)
}

// sealSecretFile lets an agent that starts without etcd open sealed entries.
func (p *gossipPart) sealSecretFile() string { return filepath.Join(p.cfg.StateDir, "seal.key") }

func (p *gossipPart) setSealSecret(secret []byte) {
	p.member.SetSealSecret(secret)
	if err := statefile.Save(p.sealSecretFile(), secret); err != nil {
		p.log.Warn("failed to save the secret for sealed gossip; will retry", "error", err)
	}
}

// drainedFile exists while the node is drained, so that a drain survives restarts.
func (p *gossipPart) drainedFile() string { return filepath.Join(p.cfg.StateDir, "drained") }

// drain drains or undrains this node across the mesh, and persists the state.
func (p *gossipPart) drain(on bool) (notified int, err error) {
	if on {
		err = statefile.Save(p.drainedFile(), []byte(time.Now().UTC().Format(time.RFC3339)+"\n"))
	} else {
		err = statefile.Remove(p.drainedFile())
	}
	if err != nil { // A node with a broken disk is one that must be drained.
		p.log.Warn("failed to save the drain state; a restart would revert it", "error", err)
	}
	return p.member.Drain(on), nil
}

// keyringPart keeps this node's gossip keyring in sync with the one in etcd.
type keyringPart struct {
	noClose
	log         *slog.Logger
	store       kvstore.Store
	gossip      *gossip.Gossip
	ringChanged chan struct{}

	syncer *keyring.Syncer
}

func (p *keyringPart) Start(_ context.Context, r *runner) error {
	p.syncer = &keyring.Syncer{Store: p.store, Member: p.gossip, Changed: p.ringChanged, Log: p.log}
	r.problems.Register(p.syncer.Problems)
	r.Go(p.syncer.Run)
	return nil
}

// gossipAPIPart serves the members, the drain of this node and the gossip keys.
type gossipAPIPart struct {
	noClose
	tables        *table.Tables
	node          identity.Node
	gossip        *gossip.Gossip
	drainNode     func(on bool) (notified int, err error)
	outageMonitor *outages.Monitor
	peering       *peering.Service
}

func (p *gossipAPIPart) Start(_ context.Context, r *runner) error {
	gossipAPI := &gossipapi.API{
		Tables: p.tables, Self: p.node.NodeName(), Overview: p.gossip.Overview, Drain: p.drainNode,
		Unreachable: p.outageMonitor.List, ChangeKeys: p.peering.Keys.Change,
	}
	gossipAPI.Register(&r.api)
	return nil
}
