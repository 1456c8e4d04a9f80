package moves

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// announcements records their recipients.
type announcements struct {
	Datapath
	to []netip.Addr
}

func (a *announcements) Announce(podSide, _ netip.Addr, _ identity.Number) error {
	if !slices.Contains(a.to, podSide) {
		a.to = append(a.to, podSide)
	}
	return nil
}

func (*announcements) Settle(
	time.Duration, func(identity.ClusterID) bool, func(netip.Addr) bool,
	func(identity.ClusterID, netip.Prefix) (identity.Address, bool),
) error {
	return nil
}

func TestChainedNodeAnnouncesWithinItsCluster(t *testing.T) {
	tables, err := table.NewTables()
	if err != nil {
		t.Fatal(err)
	}
	add := func(cluster, name string, number byte, state identity.LivenessState) identity.Node {
		node := identity.Node{
			Cluster: cluster, Name: name, Chained: true, Address: netip.AddrFrom4([4]byte{192, 0, 2, number}),
			PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, number, 0}), 24)},
		}
		txn := tables.DB.WriteTxn(tables.Nodes, tables.Liveness)
		defer txn.Commit()
		if _, err := table.Put(txn, tables.Nodes, node, table.Equal); err != nil {
			t.Fatal(err)
		}
		if _, err := table.Put(txn, tables.Liveness, identity.Liveness{Cluster: cluster, Node: name, State: state}, table.Equal); err != nil {
			t.Fatal(err)
		}
		return node
	}
	self := add("east", "self", 1, identity.NodeAlive)
	alive := add("east", "alive", 2, identity.NodeAlive)
	down := add("east", "down", 3, identity.NodeAgentDown)
	add("west", "down", 4, identity.NodeAgentDown)

	for when, c := range map[string]struct {
		running time.Duration
		want    []netip.Addr
	}{
		"after a reboot": {0, []netip.Addr{alive.PodSide(), down.PodSide()}},
		"later":          {time.Hour, []netip.Addr{down.PodSide()}},
	} {
		now := time.Now()
		sent := new(announcements)
		m := &mover{
			Tables: tables, Datapath: sent, Node: self, Log: slog.New(slog.DiscardHandler),
			Synced: func(identity.ClusterID) bool { return false },
			Usable: func(identity.ClusterID) bool { return false },
			pods:   newOwnerChanges(), contact: newContact(), started: now.Add(-c.running),
		}
		m.pods.record(identity.Endpoint{Name: "new", Address: netip.MustParseAddr("10.1.1.7"), Created: now}, false, now)

		again, err := m.step(t.Context(), tables.DB.ReadTxn())
		slices.SortFunc(sent.to, netip.Addr.Compare)
		if err != nil || !slices.Equal(sent.to, c.want) {
			t.Errorf("%s: announced to %v, %v; want %v", when, sent.to, err, c.want)
		}
		if again.IsZero() {
			t.Errorf("%s: the announcement is never repeated", when)
		}
	}
}
