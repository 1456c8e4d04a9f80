package server

import (
	"errors"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/peerapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// faults has the situations whose status is saved in testdata/status.
var faults = map[string]func(*faultyNode){
	"healthy":      func(*faultyNode) {},
	"peer-off":     (*faultyNode).powerOffWest,
	"agents-down":  (*faultyNode).stopAgentsOfWest,
	"node-dead":    (*faultyNode).killNode2,
	"etcd-stopped": (*faultyNode).stopEtcd,
	"degraded":     (*faultyNode).degrade,
	"unrelated":    (*faultyNode).breakFeatures,
	"helm":         (*faultyNode).fillMaps,
	"cut-off": func(n *faultyNode) {
		n.loseEtcd()
		n.powerOffWest()
		n.killNode2()
	},
}

// faultyNode is east/node1. East and its peer west have two nodes each.
type faultyNode struct {
	t *testing.T
	idleNode
	// began is when the fault began.
	began    time.Time
	store    *reportedStore
	west     api.Peer
	overview gossip.Overview
	checks   *problems.Table
}

// reportedStore is an etcd with a made-up status.
type reportedStore struct {
	kvstore.Store
	status kvstore.Status
}

func (s *reportedStore) Status() kvstore.Status { return s.status }

// faultyComponents reads what a fault has changed in a node.
type faultyComponents struct {
	peerapi.Peers
	n *faultyNode
}

func (c faultyComponents) Known() []api.Peer         { return []api.Peer{c.n.west} }
func (c faultyComponents) Overview() gossip.Overview { return c.n.overview }

func newFaultyNode(t *testing.T) *faultyNode {
	n := &faultyNode{t: t, idleNode: newIdleNode(t), began: time.Now().UTC().Add(-3 * time.Minute)}
	n.syncEtcd()

	n.checks = new(problems.Table)
	n.checks.RegisterRules(n.Tables, n.Refusals)
	n.checks.RegisterSection(problems.Stores, func(s *api.Status) problem.List { return n.peers.Channels.Section(s, n.Refusals) })
	n.checks.RegisterSection(problems.Encryption, func(s *api.Status) problem.List {
		s.Encryption.Nodes = map[identity.TunnelMode]int{}
		return nil
	})
	n.Problems = n.checks

	n.west = api.Peer{
		Name: "west", ID: 2, State: "connected", Why: []string{}, Since: n.began.Add(-time.Hour),
		Control: api.Plane{OK: true}, Gossip: api.Plane{OK: true},
	}
	n.overview.Clusters = []identity.Reach{{Cluster: "west", State: identity.Reachable}}
	for _, cluster := range []string{"east", "west"} {
		for _, node := range []string{"node1", "node2"} {
			n.overview.Nodes = append(n.overview.Nodes, gossip.NodeOverview{Cluster: cluster, Node: node, State: identity.NodeAlive})
		}
	}

	components := faultyComponents{n: n}
	n.gossip.Overview = components.Overview
	n.peers.Peers = components
	return n
}

func (n *faultyNode) syncEtcd() {
	store := fake.NewMemory()
	info := identity.ClusterInfo{
		Name: "east", ID: 1, Version: "1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.64.0/18")},
	}
	if err := store.Put(n.t.Context(), identity.ClusterKey, identity.EncodeCluster(info)); err != nil {
		n.t.Fatal(err)
	}

	follower := clustermesh.NewFollower(clustermesh.FollowerConfig{
		Cluster: "east", ID: 1, Self: n.Node.NodeName(), Store: store, Tables: n.Tables, Refusals: n.Refusals,
		Claims: clustermesh.NewClaims(info), Synced: func() {}, Log: slog.New(slog.DiscardHandler),
	})
	tabletest.Run(n.t, follower.Run)
	synctest.Wait()

	n.store = &reportedStore{Store: store, status: kvstore.Status{Connected: true}}
	n.peers.Channels = peers.NewChannels(&peers.Channel{Cluster: "east", ID: 1, Local: true, Store: n.store, Follower: follower})
}

func (n *faultyNode) disconnectWest(why ...string) {
	n.west.State = "not connected"
	n.west.Why = why
}

func (n *faultyNode) setWest(state identity.ReachState) {
	n.overview.Clusters[0] = identity.Reach{Cluster: "west", State: state, Since: n.began}
	n.west.Gossip.OK = false
	tabletest.Put(n.t, n.Tables, n.Tables.Reaches, n.overview.Clusters[0])
}

func (n *faultyNode) reportByGossip(detail, cluster, code string) {
	n.report(problem.New(problem.Gossip, "%s", detail).Reaching(cluster).WithCode(code).Began(n.began))
}

// report adds the problems of a feature.
func (n *faultyNode) report(found ...problem.Problem) {
	n.checks.Register(func() problem.List { return found })
}

func (n *faultyNode) reportAt(place problems.Place, found problem.Problem) {
	n.checks.RegisterAt(place, func() problem.List { return problem.List{found} })
}

func (n *faultyNode) powerOffWest() {
	n.setWest(identity.Unreachable)
	n.west.Out = api.Path{Code: api.CodeNoReply, Problem: "data path: no reply through the tunnel"}
	n.disconnectWest("etcd of cluster west: i/o timeout", n.west.Out.Problem, "gossip: west is unreachable")
	n.gossip.Unreachable = func(map[identity.NodeName][]gossip.UnreachableNodes) []api.Unreachable {
		return []api.Unreachable{{
			From: "east/node1", Cluster: "west", Nodes: []string{"node1", "node2"}, Count: 2, Total: 2, Since: n.began,
			Cause: "no port responds",
		}}
	}
	n.reportByGossip("cluster west is unreachable: 2 of 2; its backends get no new connections", "west", problem.CodeClusterDown)
}

func (n *faultyNode) stopAgentsOfWest() {
	n.setWest(identity.ReachControlPlaneDown)
	n.disconnectWest("gossip: west is control-plane-down")
	n.reportByGossip("cluster west: no agent responds, so its backends stay in service", "west", problem.CodeAgentDown)
}

// killNode2 kills the node that has the only backend of a Service.
func (n *faultyNode) killNode2() {
	n.overview.Nodes[1].State = identity.NodeDead
	n.overview.Nodes[1].Since = n.began
	n.reportByGossip("node east/node2 is dead: no ack; its backends get no new connections", "east", problem.CodeNodeDown)

	dead := tabletest.Dead("east", "node2", true)
	dead.Since = n.began
	tabletest.Put(n.t, n.Tables, n.Tables.Liveness, dead)
	tabletest.Put(n.t, n.Tables, n.Tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	tabletest.Put(n.t, n.Tables, n.Tables.Backends, tabletest.At(tabletest.Backend("east", 1, "10.1.2.2"), "node2"))
	startDeriving(n.t, n.Tables)
	tabletest.Until(n.t, n.Tables, n.Tables.Targets, "the Service has a target", func(txn statedb.ReadTxn) bool {
		return n.Tables.Targets.NumObjects(txn) > 0
	})
	synctest.Wait()
}

func (n *faultyNode) loseEtcd() {
	n.store.status = kvstore.Status{
		LastError: "connection refused", LastContact: n.began, Findings: []string{"its disk is nearly full"},
	}
}

// stopEtcd also has what the peer, the exporter and the controller report then.
func (n *faultyNode) stopEtcd() {
	n.loseEtcd()
	n.west.In = api.Path{
		Known: true, Code: api.CodeEtcdUnreadable, Problem: "reported by west/node1: etcd of cluster east: connection refused",
	}
	n.disconnectWest(n.west.In.Problem)
	n.report(
		problem.New(problem.Export, "some services could not be exported: etcd unavailable: connection refused").
			Because(problem.EtcdDown("east")),
		problem.New(problem.Listen, "the port is taken"))
	n.checks.RegisterSection(problems.EtcdMembers, func(s *api.Status) problem.List {
		return problems.OfEtcdMembers(s, plan.Report{
			NoQuorum: "etcd has no quorum: etcd-1 is pending", Changes: []string{"etcd-2 is joining"},
			Problems: []string{"the controller cannot change etcd: denied"},
		})
	})
}

func (n *faultyNode) degrade() {
	n.store.status.Degraded = "2 of 3 members respond"
	n.west.Out = api.Path{Known: true, Loss: 11.7, MTU: 1280, Narrowed: true}
	n.west.In = api.Path{Known: true, Loss: 4}
	n.west.Path = identity.PathTransit
	n.overview.Nodes[0].Draining = true
	n.overview.Nodes[1].Draining = true
	tabletest.Put(n.t, n.Tables, n.Tables.Drains, identity.Drain{Cluster: "west", Drained: true, Since: n.began})
	n.peers.Transit = func() transit.Status {
		return transit.Status{
			Running: true,
			Relays:  []transit.RelayStatus{{Name: "node1", Up: true}, {Name: "node2", Address: "192.0.2.2:7971"}},
			Peers:   []transit.PeerStatus{{Cluster: "west", Up: true, Transport: transit.TCP, Error: "no UDP response"}},
		}
	}

	n.report(
		problem.New(problem.WireGuardUnsafe, "the device may stall").Degrading(),
		problem.New(problem.NotFIPS, "this node is in FIPS mode"))
	n.reportAt(problems.Proxies, problem.New(problem.ClusterFailing, "service default/shop: west fails most requests").Degrading())
	n.reportAt(problems.Limitations, problem.New(problem.ClientIPPreserved, "a load balancer preserves client IPs"))
	n.reportAt(problems.Forwarders, problem.New(problem.Export, "this node cannot run a forwarder").Degrading())
	n.reportAt(problems.Names, problem.New(problem.Unresolved, "pods get NXDOMAIN for shop").Degrading())
	n.checks.Acknowledge([]string{problem.ClientIPPreserved})
}

func (n *faultyNode) fillMaps() {
	n.Sections.AddToStatus(func(s *api.Status) {
		s.Maps = []api.MapUsage{{Name: "backends", Entries: 100, Capacity: 100, Waiting: 7}, {Name: "scopes", Waiting: 1}}
	})
}

// breakFeatures causes problems that do not follow from each other.
func (n *faultyNode) breakFeatures() {
	n.fillMaps()
	n.disconnectWest("clock: cluster west is 5m0s ahead of this node")
	n.peers.Transit = func() transit.Status { return transit.Status{Error: "the port is in use"} }
	n.report(
		problem.New(problem.Datapath, "an interface is not served").Degrading(),
		problem.New(problem.StateDir, "the disk is full"),
		problem.New(problem.Policy, "a policy is too large"))
	n.reportAt(problems.Resources, problem.New(problem.ResourceExhausted, "the resource conntrack is nearly full"))
	n.reportAt(problems.Encryption, problem.New(problem.Encryption, "packets to west/node2 are dropped"))
	n.reportAt(problems.Proxies, problem.New(problem.L7Proxy, "the L7 proxy does not run"))
	n.reportAt(problems.Network, problem.New(problem.Datapath, "FORWARD drops packets").WithCode(problem.CodeForwardDropIPv4))
	n.Refusals.Add("west", "nodes/node9", errors.New("its address is taken"))

	txn := n.Tables.DB.WriteTxn(n.Tables.Addresses)
	defer txn.Commit()
	for prefix, status := range map[string]table.Status{
		"10.1.1.2/32": {Kind: table.Pending, At: n.began},
		"10.1.1.3/32": {Kind: table.Failed, At: n.began, Error: "no space"},
	} {
		row := table.NewRow(identity.Address{Cluster: "east", ClusterID: 1, Prefix: netip.MustParsePrefix(prefix)})
		row.Answer(&status)
		if _, _, err := n.Tables.Addresses.Insert(txn, row); err != nil {
			n.t.Fatal(err)
		}
	}
}
