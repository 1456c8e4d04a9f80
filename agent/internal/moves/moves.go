// Package moves keeps pod addresses correct in clusters that are routed by
// address, where an address can pass to a pod on any node.
//
// While this agent runs, it holds a lease that stops other nodes from replacing
// its address entries. When another node's agent is down, this one notifies
// that node's datapath directly of the pods that start and stop here. It does
// that in a chained cluster with pod CIDRs too, so that the node stops choosing
// a backend that is gone.
//
// In any chained cluster, the primary plugin would carry a stale backend's requests
// to any pod. So the datapath asks the backend's node first, unless this agent
// vouches for its entries.
//
// If a pod comes back after its address has passed to another, it stays disconnected from
// other clusters, and its node's status names it. A node whose agent is down learns of no new
// nodes, pod CIDRs, identities or backends.
package moves

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
)

const (
	// interval is the period of lease renewals and repeated announcements.
	interval = 500 * time.Millisecond
	// lease is how long after an agent's crash its entries cannot be replaced.
	lease = 2 * time.Second
	// grace is how long an address that the datapath has learned may differ from
	// the tables.
	grace = 10 * time.Second
	// announceFor covers packet loss, the other node's lease, and the time that
	// it takes to find out that its agent is down.
	announceFor = 15 * time.Second
	// startup is how long an agent may not know which of its cluster's agents are
	// down. After a reboot, that is when its pods start.
	startup = time.Minute
)

// Datapath is implemented by *datapath.Moves.
type Datapath interface {
	Lease(identity.ClusterID, time.Duration) error
	Settle(
		grace time.Duration, synced func(identity.ClusterID) bool, vacate func(netip.Addr) bool,
		lookup func(identity.ClusterID, netip.Prefix) (identity.Address, bool),
	) error
	Announce(podSide, pod netip.Addr, id identity.Number) error
	Vouch(time.Duration) error
	EndConfirmations() error
	AnnounceRollback06(podSide netip.Addr) error
}

// Config holds the dependencies of [Run].
type Config struct {
	Tables   *table.Tables
	Datapath Datapath
	Node     identity.Node
	// Synced reports whether the tables have all of a cluster's addresses.
	Synced func(identity.ClusterID) bool
	// Usable reports whether they have at least its last known entries.
	Usable func(identity.ClusterID) bool
	// Connected reports whether this cluster's etcd responds.
	Connected func() bool
	// Vacate reports whether the backends of an IP's earlier pods are gone.
	Vacate func(context.Context, netip.Addr) bool
	Log    *slog.Logger
}

type mover struct {
	Config
	// numbered has the nodes of clusters that are routed by address, and clusters
	// the names of those clusters.
	numbered map[identity.NodeName]identity.ClusterID
	clusters map[identity.ClusterID]cluster
	pods     *ownerChanges
	contact  *contact
	started  time.Time
	due      time.Time
	failing  bool
	// occupied is true if the last pass left an address to its earlier pod's backends.
	occupied bool
}

type cluster struct {
	name  string
	nodes int
}

// Run works until ctx is done. It is idle in cni mode, unless the mesh has numbered nodes.
func Run(ctx context.Context, cfg Config) error {
	m := &mover{
		Config: cfg, numbered: map[identity.NodeName]identity.ClusterID{}, clusters: map[identity.ClusterID]cluster{},
		pods: newOwnerChanges(), contact: newContact(), started: time.Now(),
	}
	inputs := []table.Input{table.Each(cfg.Tables.Nodes, func(_ statedb.ReadTxn, n identity.Node, gone bool) error {
		m.onNode(n, gone)
		return nil
	})}
	if cfg.Node.Numbered() || cfg.Node.Chained {
		inputs = append(inputs,
			table.Each(cfg.Tables.Endpoints, func(_ statedb.ReadTxn, ep identity.Endpoint, gone bool) error {
				m.pods.record(ep, gone, time.Now())
				return nil
			}))
	}
	if cfg.Node.Chained {
		inputs = append(inputs,
			table.Each(cfg.Tables.Liveness, func(_ statedb.ReadTxn, l identity.Liveness, gone bool) error {
				m.onLiveness(l, gone)
				return nil
			}))
	}
	return table.NewFollow(cfg.Tables, inputs...).Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		return m.step(ctx, read)
	})
}

func (m *mover) onLiveness(l identity.Liveness, gone bool) {
	if l.Cluster == m.Node.Cluster {
		m.contact.onLiveness(l, gone)
	}
}

func (m *mover) onNode(n identity.Node, gone bool) {
	if n.Cluster == m.Node.Cluster {
		m.contact.onNode(n, gone)
	}

	if id, ok := m.numbered[n.NodeName()]; ok {
		delete(m.numbered, n.NodeName())
		m.clusters[id] = (cluster{n.Cluster, m.clusters[id].nodes - 1})
		if m.clusters[id].nodes == 0 {
			delete(m.clusters, id)
			m.due = time.Time{}
		}
	}
	if !gone && n.Numbered() {
		m.numbered[n.NodeName()] = n.ClusterID
		m.clusters[n.ClusterID] = cluster{n.Cluster, m.clusters[n.ClusterID].nodes + 1}
	}
}

func (m *mover) step(ctx context.Context, read statedb.ReadTxn) (wakeAt time.Time, _ error) {
	now := time.Now()
	periodic := !now.Before(m.due)
	errs := []error{m.announce(read, m.pods.take(now, false), now.Sub(m.started) < startup)}
	if periodic {
		m.due = now.Add(interval)
		errs = append(errs, m.announce(read, m.pods.take(now, true), false))
		for id := range m.clusters {
			if m.Synced(id) {
				errs = append(errs, m.Datapath.Lease(id, lease))
			}
		}
		errs = append(errs, m.settle(ctx), m.announceRollback06(read))
	}
	if m.Node.Chained {
		errs = append(errs, m.vouch(now))
	}

	err := errors.Join(errs...)
	if err != nil && !m.failing {
		m.Log.Warn("failed to follow moving pod addresses; new pods may be unreachable from nodes whose agent is down",
			"error", err)
	}
	m.failing = err != nil
	if !m.Node.Chained && len(m.clusters) == 0 && len(m.pods.changes) == 0 && !m.occupied {
		return time.Time{}, nil
	}
	return m.due, nil
}

// vouch tells the datapath whether it may rely on its entries for this cluster's pods.
func (m *mover) vouch(now time.Time) error {
	current := m.contact.check(now, m.Synced(m.Node.ClusterID) && m.Connected())
	switch {
	case m.contact.hasMuteNodes():
		return m.Datapath.EndConfirmations()
	case !m.Usable(m.Node.ClusterID):
		return nil // Only the previous agent has known whether all nodes answer.
	case current:
		return m.Datapath.Vouch(vouchFor)
	default:
		return m.Datapath.Vouch(0)
	}
}

// settle limits its waiting, because the leases must be renewed.
func (m *mover) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()

	wait := grace
	if len(m.clusters) == 0 {
		wait = 0 // There may be no later pass.
	}

	m.occupied = false
	vacate := func(ip netip.Addr) bool {
		vacant := m.Vacate(ctx, ip)
		m.occupied = m.occupied || !vacant
		return vacant
	}
	return m.Datapath.Settle(wait, m.Synced, vacate, m.lookup)
}

// lookup reads the latest row, since the reconciler may be ahead of the step.
func (m *mover) lookup(id identity.ClusterID, p netip.Prefix) (identity.Address, bool) {
	rows := m.Tables.Addresses
	row, _, ok := rows.Get(m.Tables.DB.ReadTxn(), rows.ByKey(rows.Key(identity.Address{
		Cluster: m.clusters[id].name, Prefix: p,
	})))
	if !ok {
		return identity.Address{}, false
	}
	return row.Object, true
}

func (m *mover) announce(read statedb.ReadTxn, changes map[netip.Addr]identity.Number, wholeCluster bool) (err error) {
	if len(changes) == 0 {
		return nil
	}
	for _, to := range m.recipients(read, wholeCluster) {
		for pod, id := range changes {
			if failed := m.Datapath.Announce(to.podSide, pod, id.InCluster(to.knownAs)); failed != nil {
				err = failed
			}
		}
	}
	return err
}

// recipient is a node to which moves are announced.
type recipient struct {
	podSide netip.Addr
	knownAs identity.ClusterID // see identity.IDAlias
}

func recipientOf(n identity.Node) recipient { return recipient{n.PodSide(), n.IDAlias.KnownAs} }

// recipients returns the nodes that may forward packets while their agent does not run. With
// wholeCluster, that may be any node of this cluster. An agent that has just started does not
// know which others are down, so in its first minute it sends each new message once to every
// node of its cluster.
func (m *mover) recipients(read statedb.ReadTxn, wholeCluster bool) (all []recipient) {
	t := m.Tables
	down := map[identity.NodeName]recipient{}
	for row := range t.Liveness.All(read) {
		if l := row.Object; l.State == identity.NodeAgentDown || l.State == identity.NodeSuspect ||
			l.State == identity.NodeLeft {
			if node, _, ok := t.Nodes.Get(read, t.Nodes.ByKey(l.NodeName().String())); ok {
				down[l.NodeName()] = recipientOf(node.Object)
			}
		}
	}

	addCluster := func(cluster string) {
		for node := range t.Nodes.Prefix(read, t.Nodes.ByKey(cluster+"/")) {
			down[node.Object.NodeName()] = recipientOf(node.Object)
		}
	}
	if wholeCluster {
		addCluster(m.Node.Cluster)
	}
	for row := range t.Reaches.All(read) {
		if row.Object.State == identity.ReachControlPlaneDown {
			addCluster(row.Object.Cluster) // No agent is left to report them.
		}
	}

	for name, to := range down {
		// Peers reach pod CIDRs through the tunnel, which has the expected identity.
		if !m.Node.Numbered() && name.Cluster != m.Node.Cluster {
			continue
		}
		if name != m.Node.NodeName() && to.podSide.IsValid() {
			all = append(all, to)
		}
	}
	return all
}
