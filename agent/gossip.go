package agent

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/links"
	"causeway/agent/statefile"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
)

// gossiper connects gossip to the tables. It is a channel for entries, like
// etcd, and the source of node liveness.
type gossiper struct {
	tables   *table.Tables
	self     identity.NodeName
	gossip   *gossip.Gossip
	follower func(cluster string) *clustermesh.Follower
	// exporter publishes cluster-owned slices. It is nil if all slices belong
	// to nodes.
	exporter *clustermesh.Exporter
	// drained is the path of a file that exists while the node is drained, so
	// that a drain survives restarts.
	drained string
	// complete is signaled when all of this node's entries are in the
	// publications table.
	complete chan struct{}

	mu      sync.Mutex
	problem string // last error from writing the tables

	// updating guards the last reports of gossip and of watchRevoked.
	updating       sync.Mutex
	nodes, revoked []identity.Liveness
	clusters       []identity.Reach
}

// setupGossip creates this node's gossip member.
func (a *agent) setupGossip() error {
	c := a.cfg.Gossip
	l := &gossiper{
		tables: a.tables, self: a.node.NodeName(), exporter: a.exporter,
		drained: filepath.Join(a.cfg.StateDir, "drained"), complete: make(chan struct{}, 1),
		follower: func(cluster string) *clustermesh.Follower {
			if c := a.channels.Get(cluster); c != nil {
				return c.Follower
			}
			return nil
		},
	}
	_, err := os.Stat(l.drained)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	drained := err == nil
	echo, err := a.datapath.OpenEcho()
	if err != nil {
		return err
	}
	a.echo = echo
	a.links = links.New(links.Config{
		Tables: a.tables, Self: a.node.NodeName(), Echo: echo, MTU: a.enc.MTU(), MTUTo: a.enc.MTUTo,
		LinkDown: a.linkDown,
		Narrowed: a.tunnels.SetMTU, Renew: a.enc.Renew, Closed: a.ports.Closed,
	})
	l.gossip, err = gossip.New(gossip.Config{
		Self: l.self, Address: a.cfg.Node.Address, Port: c.Port, MeshPort: c.MeshPort, Mesh: c.Mesh, KeyFile: c.KeyFile,
		SigningKey: a.signingKey, Incarnation: a.node.Incarnation, Draining: drained,
		Echo: echo.Send, LinkDown: a.linkDown, Deliver: l.deliver, Settled: l.settled, Known: l.known,
		Changed:     l.changed,
		RingChanged: func(gossip.Ring) { wakeUp(a.ringChanged) }, Dialer: kvstore.NewDialer(),
		Refused: a.refusals.AddMessage, Log: a.log.With("from", "gossip"),
	})
	a.life = l
	return err
}

// startGossip starts gossip and its tasks.
func (a *agent) startGossip(ctx context.Context, tasks *errgroup.Group) {
	a.reconcilers.AskAs(api.ProblemGossip, a.life.problems)
	tasks.Go(func() error { return a.life.gossip.Run(ctx) })
	tasks.Go(func() error { return a.life.follow(ctx) })
	tasks.Go(func() error { return a.runEchoes(ctx) })
	tasks.Go(func() error { return a.watchTransitLinks(ctx) })
}

func publicKey(key ed25519.PrivateKey) []byte {
	return key.Public().(ed25519.PublicKey)
}

// loadSigningKey returns the private key with which this node signs gossip. It
// creates the key on first use.
func loadSigningKey(file string) (ed25519.PrivateKey, error) {
	seed, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		seed = make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		err = statefile.Write(file, seed)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip signing key: %w", err)
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is damaged: it has %d bytes, not %d; remove it to generate a new key",
			file, len(seed), ed25519.SeedSize)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// runEchoes dispatches echo replies to links and gossip.
func (a *agent) runEchoes(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = a.echo.Close() })
	defer stop()
	for answer := range a.echo.Answers() {
		if a.links.Answered(answer) {
			continue
		}
		a.life.gossip.Answered(answer.Node, answer.Nonce, answer.At)
	}
	if ctx.Err() == nil {
		return errors.New("can no longer read datapath probe replies")
	}
	return nil
}

// follow passes the known nodes and this node's publications to gossip.
func (l *gossiper) follow(ctx context.Context) error {
	t := l.tables
	moved, complete := true, false
	follow := table.NewFollow(t,
		table.Each(t.Nodes, func(statedb.ReadTxn, identity.Node, bool) error {
			moved = true
			return nil
		}),
		table.Each(t.Publications, func(_ statedb.ReadTxn, p table.Publication, gone bool) error {
			l.publish(p, gone)
			return nil
		}),
		table.When(func() <-chan struct{} { return l.complete }, func(statedb.ReadTxn) error {
			complete = true
			return nil
		}),
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		if moved {
			var nodes []identity.Node
			for row := range t.Nodes.All(read) {
				nodes = append(nodes, row.Object)
			}
			l.gossip.SetNodes(nodes)
			moved = false
		}
		if complete {
			l.gossip.Complete()
		}
		return again, nil
	})
}

// publish gossips one of this node's entries.
func (l *gossiper) publish(p table.Publication, gone bool) {
	e, ok := entryOf(p)
	if !ok {
		return
	}
	e.Node, e.Withdrawn = l.self, gone
	if gone {
		e.Value = nil
	}
	l.gossip.Publish(e)
}

// tell gossips a cluster-owned slice that this node exports.
func (l *gossiper) tell(n clustermesh.News) {
	l.gossip.Publish(gossip.Entry{
		Node: l.self, Key: strings.TrimPrefix(n.Key, kvstore.Prefix), Version: n.Version, Withdrawn: n.Withdrawn,
		Value: n.Value,
	})
}

// entryOf converts a publication to a gossip entry. Only addresses, claims and
// slices are gossiped.
func entryOf(p table.Publication) (e gossip.Entry, ok bool) {
	key := strings.TrimPrefix(p.Key, kvstore.Prefix)
	if kind, _, _ := strings.Cut(key, "/"); kind != "addresses" && kind != "claims" && kind != "slices" ||
		p.Value == "" {
		return e, false
	}
	e.Key, e.Value = key, []byte(p.Value)
	return e, lb.Unmarshal(e.Value, &e.Version) == nil
}

// deliver passes an update to the follower of its cluster.
func (l *gossiper) deliver(e gossip.Entry) {
	if f := l.follower(e.Node.Cluster); f != nil {
		f.Offer(clustermesh.News{
			Node: e.Node.Node, Key: kvstore.Prefix + e.Key, Version: e.Version, Withdrawn: e.Withdrawn, Value: e.Value,
		})
	}
}

func (l *gossiper) settled(e gossip.Entry) bool {
	if key := kvstore.Prefix + e.Key; e.Node == l.self && lb.OfClusterKey(key) {
		return l.exporter == nil || l.exporter.Settled(key)
	}
	if e.Node == l.self {
		row, _, ok := l.tables.Publications.Get(l.tables.DB.ReadTxn(),
			l.tables.Publications.ByKey(kvstore.Prefix+e.Key))
		return !ok || row.Status().Kind == table.Done
	}
	f := l.follower(e.Node.Cluster)
	return f == nil || f.Settled(kvstore.Prefix+e.Key)
}

func (l *gossiper) known(e gossip.Entry) (known, gone bool) {
	if e.Node == l.self && lb.OfClusterKey(kvstore.Prefix+e.Key) {
		return true, false // only the current exporter may withdraw it
	}
	if e.Node == l.self {
		_, _, ok := l.tables.Publications.Get(l.tables.DB.ReadTxn(), l.tables.Publications.ByKey(kvstore.Prefix+e.Key))
		return ok, !ok
	}
	f := l.follower(e.Node.Cluster)
	if f == nil {
		return true, false // the cluster is not watched
	}
	return f.Known(kvstore.Prefix+e.Key, e.Version, e.Withdrawn)
}

// changed writes node liveness and cluster reachability to the tables.
func (l *gossiper) changed(nodes []identity.Liveness, clusters []identity.Reach) {
	l.update(func(l *gossiper) { l.nodes, l.clusters = nodes, clusters })
}

// update changes the sources of the liveness tables, and writes them.
func (l *gossiper) update(change func(*gossiper)) {
	l.updating.Lock()
	defer l.updating.Unlock()
	change(l)
	err := l.write(withRevoked(l.nodes, l.revoked), l.clusters)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.problem = ""
	if err != nil {
		l.problem = "failed to apply node liveness: " + err.Error()
	}
}

func (l *gossiper) write(nodes []identity.Liveness, clusters []identity.Reach) error {
	t := l.tables
	txn := t.DB.WriteTxn(t.Liveness, t.Reaches)
	defer txn.Abort()
	if err := replace(txn, t.Liveness, nodes); err != nil {
		return err
	}
	if err := replace(txn, t.Reaches, clusters); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

// replace sets the contents of a table to objects.
func replace[T any](txn statedb.WriteTxn, rows table.Table[T], objects []T) error {
	want := map[string]struct{}{}
	for _, o := range objects {
		want[rows.Key(o)] = struct{}{}
		if _, err := table.Put(txn, rows, o, func(a, b T) bool { return reflect.DeepEqual(a, b) }); err != nil {
			return err
		}
	}
	for row := range rows.All(txn) {
		if _, ok := want[rows.Key(row.Object)]; ok {
			continue
		}
		if _, _, err := rows.Delete(txn, row); err != nil {
			return err
		}
	}
	return nil
}

// problems describes problems with gossip and with the nodes that it monitors.
func (l *gossiper) problems() []string {
	problems := l.gossip.Overview().Problems
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.problem != "" {
		problems = append(problems, l.problem)
	}
	return problems
}

// drain drains or undrains this node across the mesh, and persists the state.
func (l *gossiper) drain(on bool) (told int, err error) {
	if on {
		err = statefile.Write(l.drained, []byte(time.Now().UTC().Format(time.RFC3339)+"\n"))
	} else if err = os.Remove(l.drained); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		return 0, fmt.Errorf("draining: %w", err)
	}
	return l.gossip.Drain(on), nil
}
