package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
)

// maxTokenEndpoints is the number of nodes listed in a token, so that it stays
// usable if one is down.
const maxTokenEndpoints = 4

// setupPeering creates this node's peering service.
func (a *agent) setupPeering() error {
	c := a.cfg
	address := netip.AddrPortFrom(c.Node.Address, c.Peering.Port)
	listener, err := net.Listen("tcp", address.String())
	if err != nil {
		return fmt.Errorf("peering API: %w; choose another peering.port, or stop the process that uses it", err)
	}
	a.peeringListener = listener
	node, err := a.peeringNode()
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	a.peering = peering.New(peering.Config{
		Self: a.node.NodeName(), Mesh: c.Gossip.Mesh, Cluster: a.clusterInfo, Store: a.own().Store,
		StoreEndpoints: c.Peering.StoreEndpoints, Resolve: a.resolveEndpoints, Address: address,
		Endpoints: a.peeringEndpoints, Known: a.peeringEndpointsOf,
		Exposure: a.exposure, TransitEndpoints: c.Peering.TransitEndpoints, DialTransit: a.dialTransit,
		TransitChanged: a.transit.Kick,
		Administer:     a.administer, Requires: c.requires(), Aliases: c.Peering.Aliases, Networks: a.networks,
		Ring:  a.life.gossip.Ring,
		Adopt: func(ctx context.Context, keys [][]byte) error { return a.life.gossip.AdoptRing(ctx, keys) },
		Verify: func(ctx context.Context, peer peering.Peer, wait bool, report func(peering.Check)) error {
			return a.peers.Verify(ctx, peer, wait, report)
		},
		Report:    func(peer string) peering.Report { return a.peers.Word(peer) },
		Forgotten: a.forgotten, AnswerPolicy: a.policies.Answer, AnswerFlows: a.flows.mesh.Answer,
		ServeEtcdProxy: a.channels.ServeEtcdProxy,
		Follows: func(cluster, user string) bool {
			c := a.channels.Get(cluster)
			return c != nil && !c.Local && c.Peer().User == user
		},
		Node: node, Now: a.clock.Now, Log: a.log.With("from", "peering"),
	})
	if a.assigned {
		a.peering.Renumber = a.renumber
	}
	return nil
}

// startPeering serves the peering API, syncs the gossip keys and renews
// certificates.
func (a *agent) startPeering(ctx context.Context, tasks *errgroup.Group) {
	a.reconcilers.AskAs(api.ProblemAliasConflict, a.peers.Problems)
	a.reconcilers.AskAs(api.ProblemCertificate, a.peers.Certs.Problems, a.peering.Problems)
	a.reconcilers.AskAs(api.ProblemGossip, a.ringProblems)
	tasks.Go(func() error { return a.peering.Run(ctx, a.peeringListener) })
	tasks.Go(func() error { return a.syncRing(ctx) })
	tasks.Go(func() error { return a.peers.Certs.Run(ctx) })
}

// peeringEndpoints returns this cluster's peering API endpoints: the configured
// ones, or else those of live nodes, this node first.
func (a *agent) peeringEndpoints() []string {
	if len(a.cfg.Peering.Endpoints) > 0 {
		return a.cfg.Peering.Endpoints
	}
	out := []string{a.peeringAt(a.cfg.Node.Address)}
	for _, n := range a.nodesOf(a.cfg.Cluster.Name) {
		if len(out) < maxTokenEndpoints && n.Address != a.cfg.Node.Address {
			out = append(out, a.peeringAt(n.Address))
		}
	}
	return out
}

func (a *agent) peeringAt(address netip.Addr) string {
	return net.JoinHostPort(address.String(), strconv.Itoa(int(a.cfg.Peering.Port)))
}

// nodesOf lists the nodes of a cluster whose agents are not known to be down.
func (a *agent) nodesOf(cluster string) (nodes []identity.Node) {
	txn := a.tables.DB.ReadTxn()
	for row := range a.tables.Nodes.All(txn) {
		n := row.Object
		if n.Cluster != cluster {
			continue
		}
		if life, _, ok := a.tables.Liveness.Get(txn, a.tables.Liveness.ByKey(n.NodeName().String())); ok &&
			life.Object.State != identity.NodeAlive {
			continue
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// administer connects to the local etcd as root.
func (a *agent) administer(ctx context.Context, authority *pki.Authority) (peering.Administrator, error) {
	root, err := peering.RootConfig(a.cfg.KVStore.Endpoints, authority, a.clock.Now())
	if err != nil {
		return nil, err
	}
	root.Log, root.Dial = a.log, a.storeDialer()
	access, err := kvstore.OpenAccess(ctx, root)
	if err != nil {
		return nil, fmt.Errorf("users of the local etcd: %w", err)
	}
	return access, nil
}

// forgottenPause is the interval at which forgotten polls for a cluster's
// remaining state.
const forgottenPause = 10 * time.Millisecond

// forgotten waits until all of a cluster's state has been removed from this
// node.
func (a *agent) forgotten(ctx context.Context, cluster string) error {
	for {
		left, err := a.leftOf(cluster)
		if err != nil || left == "" {
			return err
		}
		select {
		case <-time.After(forgottenPause):
		case <-ctx.Done():
			return fmt.Errorf("this node has not removed %s yet: %w", left, ctx.Err())
		}
	}
}

// leftOf names a part of a cluster's state that remains, or returns "".
func (a *agent) leftOf(cluster string) (string, error) {
	if a.channels.Get(cluster) != nil {
		return "its etcd connection", nil
	}
	txn := a.tables.DB.ReadTxn()
	for row := range a.tables.Nodes.All(txn) {
		if row.Object.Cluster == cluster {
			return "its nodes", nil
		}
	}
	for target := range a.tables.Targets.Objects(txn) {
		if target.Cluster == cluster {
			return "its backends", nil
		}
	}
	return a.leftInKernel()
}

// leftInKernel names kernel state that remains of clusters that are no longer
// watched, or returns "".
func (a *agent) leftInKernel() (string, error) {
	addresses, err1 := a.datapath.ListAddresses()
	frontends, err2 := a.datapath.ListFrontends()
	if err := errors.Join(err1, err2); err != nil {
		return "", err
	}
	for _, e := range addresses {
		if !e.Blackhole && a.channels.Gone(e.Owner) {
			return "its addresses", nil
		}
	}
	for _, f := range frontends {
		for _, b := range append(f.Backends, f.Quarantined...) {
			if a.channels.Gone(b.Owner) {
				return "its backends", nil
			}
		}
	}
	return "", nil
}
