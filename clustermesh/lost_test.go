package clustermesh

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
)

var lostService = lb.Name{Namespace: "default", Name: "shop"}

// beforeLoss returns a follower of two nodes with a backend each, and the deletions
// that an empty etcd's listing has.
func beforeLoss(t *testing.T) (m *mesh, deletions []kvstore.Event) {
	m = stopped(t)
	slice := lb.Slice{
		Cluster: "west", ClusterID: 2, Service: lostService, Slice: lb.ClusterSliceName("a"), Incarnation: 1, Sequence: 1,
		Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
	}
	id := identity.Identity{Number: identity.Compose(2, 300), Labels: identity.Labels{"app": "shop"}}
	name := globaldns.Document{Cluster: "west", Namespace: "default", Kind: "Service", Name: "shop"}
	events := []kvstore.Event{
		clusterEvent(), putEvent(name.Key(), name.Encode()), putEvent(identity.RefKey("west", id.Number, "node1"), nil),
		putEvent(identity.IdentityKey("west", id.Number), identity.EncodeIdentity(id)),
	}
	for i := 1; i <= 2; i++ {
		n := machineAt(fmt.Sprint("node", i), i, 5)
		ip := fmt.Sprintf("10.2.%d.5", i)
		events = append(events, nodeEvent(n), addressEvent(address(ip, n.Name, id.Number)))
		slice.Backends = append(slice.Backends, lb.SliceBackend{Address: netip.MustParseAddr(ip), Node: n.Name})
	}
	events = append(events, putEvent(slice.Key(), lb.EncodeSlice(slice)))
	m.apply(100, true, events...)
	m.wantRows("before the loss", "[node1@5 node2@5], 2 pods, 2 backends, 1 names")
	for _, e := range events {
		deletions = append(deletions, deleteEvent(e.Key))
	}
	return m, deletions
}

// machineAt returns a machine with the addresses of a place.
func machineAt(name string, place int, started uint64) identity.Node {
	n := node(name, fmt.Sprint("172.29.2.1", place), fmt.Sprintf("10.2.%d.0/24", place))
	n.Incarnation = started
	n.Instance = fmt.Sprint("machine-0123456789-", name, started)
	return n
}

func (m *mesh) wantRows(when, want string) {
	m.t.Helper()
	txn := m.tables.DB.ReadTxn()
	nodes := []string{}
	pods := 0
	for n := range m.tables.Nodes.Objects(txn) {
		nodes = append(nodes, fmt.Sprint(n.Name, "@", n.Incarnation))
	}
	for _, ip := range []string{"10.2.1.5", "10.2.2.5"} {
		if m.hasAddress(txn, ip) {
			pods++
		}
	}
	got := fmt.Sprintf("%v, %d pods, %d backends, %d names", nodes, pods, len(m.tables.BackendsOf(txn, lostService)),
		m.tables.DNSDocuments.NumObjects(txn))
	if refused := m.refusals.List(); got != want || len(refused) > 0 {
		m.t.Errorf("%s: got %s, want %s; rejected: %+v", when, got, want, refused)
	}
}

func TestNewMachinesReplaceLostOnes(t *testing.T) {
	for want, n := range map[string]identity.Node{
		"[node1@5 node2@5], 2 pods, 2 backends, 1 names":         machineAt("node1", 1, 5),
		"[node1@9 node2@5], 1 pods, 1 backends, 0 names":         machineAt("node1", 1, 9),
		"[node1@9], 0 pods, 0 backends, 0 names":                 machineAt("node1", 2, 9),
		"[node2@5 node3@9], 1 pods, 1 backends, 0 names":         machineAt("node3", 1, 9),
		"[node1@5 node2@5 node3@9], 2 pods, 2 backends, 1 names": machineAt("node3", 3, 9),
	} {
		put := nodeEvent(n)
		otherID := n
		otherID.ClusterID = 77
		m, deletions := beforeLoss(t)
		m.apply(2, true, deletions...)
		m.apply(3, false, clusterEvent(), put)
		m.wantRows("by watch", want)

		rest := slices.DeleteFunc(deletions[1:], func(e kvstore.Event) bool { return e.Key == put.Key })
		m, _ = beforeLoss(t)
		m.apply(3, true, append(rest, clusterEvent(), put)...)
		m.wantRows("in a listing", want)

		m, _ = beforeLoss(t)
		m.apply(3, true, append(rest, nodeEvent(otherID))...)
		m.apply(4, false, put)
		m.wantRows("after a listing with another cluster ID", want)
	}
}

func TestOrphansWithoutOwnersExpire(t *testing.T) {
	for _, c := range []struct {
		nodes []kvstore.Event
		after time.Duration
	}{
		{[]kvstore.Event{nodeEvent(machineAt("node1", 1, 9)), nodeEvent(machineAt("node2", 2, 3))}, orphanGrace},
		{[]kvstore.Event{nodeEvent(machineAt("node1", 1, 9))}, orphanLease},
	} {
		m, deletions := beforeLoss(t)
		m.apply(2, true, deletions...)
		m.apply(3, false, append(c.nodes, clusterEvent())...)
		for _, waited := range []time.Duration{c.after / 2, c.after + time.Second} {
			m.follower.loss.expire(time.Now().Add(waited), true)
			if held := m.follower.State().Held; (held == 0) != (waited > c.after) {
				t.Errorf("%v after %d new nodes, %d entries are held", waited, len(c.nodes), held)
			}
		}
	}
	m, deletions := beforeLoss(t)
	m.apply(2, true, deletions[1:]...)
	m.follower.loss.expire(time.Now().Add(time.Hour), false)
	m.follower.loss.expire(time.Now().Add(time.Hour+time.Minute), true)
	m.wantRows("after an hour without etcd", "[node1@5 node2@5], 2 pods, 2 backends, 1 names")
	if m.tables.Identities.NumObjects(m.tables.DB.ReadTxn()) != 1 {
		t.Error("the pods have lost their identity")
	}
}

func TestAForgottenNodeGoesAfterALoss(t *testing.T) {
	marker := identity.SyncedKey("west", "node2")
	put := putEvent(marker, identity.EncodeNodeMarker(identity.NodeMarker{}))

	// A watch may deliver the marker and its deletion together.
	for _, batches := range [][][]kvstore.Event{{{put, deleteEvent(marker)}}, {{put}, {deleteEvent(marker)}}} {
		m, deletions := beforeLoss(t)
		m.apply(101, false, put)
		m.apply(2, true, append(deletions, deleteEvent(marker))...)
		m.apply(3, false, clusterEvent(), nodeEvent(machineAt("node1", 1, 5)))
		m.wantRows("after the loss", "[node1@5 node2@5], 2 pods, 2 backends, 1 names")

		for i, events := range batches {
			m.apply(int64(4+i), false, events...)
		}
		m.wantRows("after node2 is forgotten", "[node1@5], 1 pods, 1 backends, 0 names")
	}
}
