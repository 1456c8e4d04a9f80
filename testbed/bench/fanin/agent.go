//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// identityInterval is the agent's.
const identityInterval = 30 * time.Second

// agent is an agent's control plane, wired as in package agent.
type agent struct {
	mesh       *mesh
	cluster    *cluster
	node       identity.Node
	tables     *table.Tables
	roster     *clustermesh.Roster
	listener   net.Listener
	stores     map[string]kvstore.Store // by cluster
	identities *identity.Allocator
	identity   identity.Number
	followers  []*clustermesh.Follower
}

var discard = slog.New(slog.DiscardHandler)

// newAgent publishes a node and its identities.
func (m *mesh) newAgent(c *cluster, i int) (a *agent, err error) {
	a = &agent{mesh: m, cluster: c, stores: map[string]kvstore.Store{}, node: identity.Node{
		Cluster: c.Name, ClusterID: c.ID, Name: fmt.Sprint("node", i), Instance: fmt.Sprint("instance", i),
		Address:     netip.AddrFrom4([4]byte{172, 16, byte(c.ID), byte(i + 1)}),
		PodCIDRs:    []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(c.ID), byte(i), 0}), 24)},
		PeeringPort: 7958, EtcdProxy: true, Version: identity.Version{Incarnation: uint64(time.Now().UnixNano()), Sequence: 1},
	}}
	if a.tables, err = table.NewTables(); err != nil {
		return nil, err
	}
	a.roster = clustermesh.NewRoster(a.tables, a.node.NodeName())
	txn := a.tables.DB.WriteTxn(a.tables.Nodes)
	defer txn.Abort()
	if _, err := table.Put(txn, a.tables.Nodes, a.node, table.Equal); err != nil {
		return nil, err
	}
	txn.Commit()

	cfg := m.storeConfig(c)
	if !m.direct {
		cfg.Nodes = a.roster.Nodes
	}
	own, err := etcd.Dial(m.ctx, cfg)
	if err != nil {
		return nil, err
	}
	a.stores[c.Name], a.identities = own, identity.NewAllocator(own, c.Name, c.ID, a.node.Name, discard)
	for j := range m.identities {
		labels := identity.Labels{"app": fmt.Sprint("app", (i+j)%(2*m.identities)), identity.NamespaceLabel: "default"}
		if a.identity, err = a.identities.Allocate(m.ctx, labels); err != nil {
			return nil, err
		}
	}
	if a.listener, err = tls.Listen("tcp", "127.0.0.1:0", m.tls); err != nil {
		return nil, err
	}
	return a, own.Put(m.ctx, identity.NodeKey(c.Name, a.node.Name), identity.EncodeNode(a.node), kvstore.Leased)
}

// connect creates the clients of the peers' etcds, and serves them to other nodes.
func (a *agent) connect() (err error) {
	m := a.mesh
	for _, peer := range m.clusters {
		cfg := m.storeConfig(peer)
		cfg.Dial = m.dialWAN
		switch {
		case peer == a.cluster:
		case m.direct:
			a.stores[peer.Name], err = etcd.Dial(m.ctx, cfg)
		default:
			a.stores[peer.Name], err = etcd.DialShared(m.ctx, cfg, etcd.SharedConfig{Name: peer.Name, Dial: a.dialProxy})
		}
		if err != nil {
			return err
		}
	}
	server := etcd.NewProxyServer(func(name string) *etcd.Shared {
		store, _ := a.stores[name].(*etcd.Shared)
		return store
	})
	m.spawn(func(ctx context.Context) error { return server.Serve(ctx, a.listener) })
	return nil
}

func (a *agent) dialProxy(ctx context.Context, p kvstore.Proxy) (net.Conn, error) {
	to := a.cluster.agents[slices.IndexFunc(a.cluster.agents, func(other *agent) bool { return other.node.Name == p.Node })]
	return (&tls.Dialer{Config: a.mesh.tls}).DialContext(ctx, "tcp", to.listener.Addr().String())
}

// start starts the followers.
func (a *agent) start() error {
	m := a.mesh
	refusals := table.NewRefusals()
	claims := clustermesh.NewClaims(a.cluster.ClusterInfo)
	if err := a.tables.DB.Start(); err != nil {
		return err
	}
	listed := sync.OnceFunc(func() { m.spawn(a.followRoster) })
	for _, c := range m.clusters {
		f := clustermesh.NewFollower(clustermesh.FollowerConfig{
			Cluster: c.Name, ID: c.ID, Self: a.node.NodeName(), Store: a.stores[c.Name], Tables: a.tables, Refusals: refusals, Claims: claims, Log: discard,
		})
		f.Applied = func(batch kvstore.Batch) {
			switch {
			case refusals.Total(c.Name) > 0:
				m.cancel(fmt.Errorf("%s rejected an entry of %s", a.node.NodeName(), c.Name))
			case c != a.cluster:
				a.noteArrival(f, batch)
			case !m.direct:
				a.identities.Observe(batch)
				listed()
			}
		}
		a.followers = append(a.followers, f)
		m.spawn(f.Run)
		// The baseline has one heartbeat writer per cluster too. If all may write,
		// their duplicates saturate the machine.
		if c == a.cluster && (!m.direct || a == c.agents[0]) {
			m.spawn(func(ctx context.Context) error { return a.beat(ctx, f) })
		}
	}
	return nil
}

func (a *agent) followRoster(ctx context.Context) error {
	a.roster.Run(ctx, func() {
		for name, store := range a.stores {
			if shared, ok := store.(*etcd.Shared); ok {
				shared.SetProxies(a.roster.Proxies(name), a.roster.Nodes())
			}
		}
	})
	return nil
}

func (a *agent) beat(ctx context.Context, own *clustermesh.Follower) error {
	return clustermesh.BeatInTurn(ctx, a.stores[a.cluster.Name], a.node.Name, time.Now, func() time.Duration {
		if state := own.State(); state.Info != nil {
			return time.Since(state.Heartbeat)
		}
		return 0
	}, a.roster.Rank)
}

func (a *agent) maintainIdentities() {
	a.mesh.spawn(func(ctx context.Context) error {
		for wait := rand.N(identityInterval); a.mesh.pause(wait) == nil; wait = identityInterval {
			if _, err := a.identities.Reconcile(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

func (a *agent) synced() bool {
	return !slices.ContainsFunc(a.followers, func(f *clustermesh.Follower) bool { return !f.State().Synced })
}

// pod returns the address entry of the node's nth pod.
func (a *agent) pod(n int) identity.Address {
	ip := a.node.PodCIDRs[0].Addr().As4()
	ip[3] = byte(10 + n)
	return identity.Address{
		Cluster: a.node.Cluster, ClusterID: a.node.ClusterID, Prefix: netip.PrefixFrom(netip.AddrFrom4(ip), 32),
		Identity: a.identity, Node: a.node.Name, Endpoint: fmt.Sprint("default/shop-", n), Version: a.node.Version,
	}
}

// noteArrival reports the measured change once the tables have it.
func (a *agent) noteArrival(f *clustermesh.Follower, batch kvstore.Batch) {
	ch := a.mesh.change.Load()
	if ch == nil || !slices.ContainsFunc(batch.Events, func(ev kvstore.Event) bool { return ev.Key == ch.key }) {
		return
	}
	if known, _ := f.Known(ch.key, identity.Version{Incarnation: 1}, false); known {
		ch.arrived <- time.Since(ch.begun)
	}
}
