package tunnels

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/tunnel/wireguard"
)

// encryptedNode adds a tunnel row that was applied age ago.
func encryptedNode(t *testing.T, tables *table.Tables, row identity.Tunnel, age time.Duration) {
	t.Helper()
	txn := tables.DB.WriteTxn(tables.Tunnels)
	defer txn.Abort()
	r := table.NewRow(row)
	r.Answer(&table.Status{Kind: table.Done, At: time.Now().Add(-age)})
	if _, _, err := tables.Tunnels.Insert(txn, r); err != nil {
		t.Fatal(err)
	}
	txn.Commit()
}

func TestEncryptionAsItIsShown(t *testing.T) {
	tables := tabletest.New(t)
	wg := newFakeWireGuard(0)
	e := newTestEncryption(tables, wg)
	e.Open(t.Context())
	rules := e.rules()
	encryptedNode(t, tables, rules.derive(tunnelNode("east", 1, 0), nil, transitionPeriod, 0, none), time.Hour)
	encryptedNode(t, tables, rules.derive(tunnelNode("west", 1, 0), nil, transitionPeriod, 0, none), time.Hour)
	encryptedNode(t, tables, rules.derive(tunnelNode("west", 2, 1, 0), nil, transitionPeriod, 1300, none), time.Hour)
	encryptedNode(t, tables, rules.derive(tunnelNode("west", 3), nil, transitionPeriod, 0, none), time.Hour)
	encryptedNode(t, tables, rules.derive(tunnelNode("west", 4), nil, transitionPeriod, 0, none), time.Hour)
	shaken := time.Now().Add(-time.Minute)
	wg.peers = []wireguard.PeerStatus{
		{Node: identity.NodeName{Cluster: "west", Node: "node2"}, Slot: 0, Remote: 0, Received: 1, Transmitted: 2, Handshake: time.Now()},
		{Node: identity.NodeName{Cluster: "west", Node: "node2"}, Slot: 0, Remote: 1, Received: 10, Transmitted: 20, Handshake: shaken, Shaken: true, Keepalive: 25 * time.Second},
	}
	wg.problems = []string{"UDP port 51872 is taken"}
	tabletest.Put(t, tables, tables.Liveness, identity.Liveness{
		Cluster: "west", Node: "node1", State: identity.NodeAlive,
	})

	s := e.State(tables.DB.ReadTxn())
	names := []string{}
	for _, n := range s.Nodes {
		names = append(names, n.Cluster+"/"+n.Node)
	}
	if want := []string{"west/node1", "west/node2", "west/node3", "west/node4"}; !slices.Equal(names, want) {
		t.Fatalf("the nodes are %v, want %v", names, want)
	}
	if n := s.Nodes[1]; !n.Session || n.Remote != 1 || n.Received != 11 || n.Transmitted != 22 ||
		!n.Handshake.Equal(shaken) || n.Keepalive != 25 || n.MTU != 1300 {
		t.Errorf("west/node2 is %+v", n)
	}
	if len(s.Devices) != 1 || !s.Devices[0].Preferred || s.Repairs["route"] != 2 {
		t.Errorf("devices %+v, repairs %v", s.Devices, s.Repairs)
	}
	for _, want := range []string{"UDP port 51872 is taken",
		"packets to west/node3 and another node are dropped: node west/node3 has not published a WireGuard key",
		"packets to west/node1 are dropped: the node is alive but has no WireGuard session"} {
		if !slices.ContainsFunc(s.Problems, func(p string) bool { return strings.Contains(p, want) }) {
			t.Errorf("%q is not among the problems %q", want, s.Problems)
		}
	}
	if len(s.Problems) != 3 {
		t.Errorf("the problems are %q", s.Problems)
	}
}

func TestEncryptionWithoutADeviceIsAProblem(t *testing.T) {
	e := newTestEncryption(tabletest.New(t), nil)
	e.openErr = errors.New("no TUN here")
	if s := e.State(e.cfg.Tables.DB.ReadTxn()); len(s.Problems) != 1 ||
		!strings.Contains(s.Problems[0], "no TUN here") {
		t.Errorf("the problems are %q", s.Problems)
	}
	e.cfg.Mode = identity.EncryptOff
	if s := e.State(e.cfg.Tables.DB.ReadTxn()); len(s.Problems) != 0 {
		t.Errorf("a node that does not encrypt complains: %q", s.Problems)
	}
}

func TestNodesOfADeadClusterAreNotReportedAlive(t *testing.T) {
	tables := tabletest.New(t)
	e := newTestEncryption(tables, newFakeWireGuard(0))
	e.Open(t.Context())
	rules := e.rules()
	encryptedNode(t, tables, rules.derive(tunnelNode("west", 1, 0), nil, transitionPeriod, 0, none), time.Hour)
	tabletest.Put(t, tables, tables.Liveness, identity.Liveness{
		Cluster: "west", Node: "node1", State: identity.NodeAlive,
	})
	for state, want := range map[identity.ReachState]int{identity.Reachable: 1, identity.Unreachable: 0} {
		tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: state})
		if problems := e.State(tables.DB.ReadTxn()).Problems; len(problems) != want {
			t.Errorf("cluster %s: got %q, want %d problems", state, problems, want)
		}
	}
}
