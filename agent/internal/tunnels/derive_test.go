package tunnels

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// tunnelNode returns a node with keys in the given slots, the preferred one first.
func tunnelNode(cluster string, number int, slots ...uint8) identity.Node {
	id := map[string]identity.ClusterID{"east": 1, "west": 2, "north": 3}[cluster]
	n := identity.Node{
		Cluster: cluster, ClusterID: id, Name: fmt.Sprintf("node%d", number),
		Address:  netip.AddrFrom4([4]byte{172, 29, byte(id), byte(10 + number)}),
		PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(id), byte(number), 0}), 24)},
	}
	for _, slot := range slots {
		n.Encryption = identity.EncryptInterCluster
		n.TunnelKeys = append(n.TunnelKeys, identity.TunnelKey{
			Slot: slot, Key: identity.WireGuardKey{byte(id), byte(number), slot}, Port: 51871 + uint16(slot),
		})
	}
	return n
}

var testMTUs = MTUs{Underlay: 1500, Plain: 1450, Encrypted: 1390}

func none(slotPair) bool { return false }

func only(pairs ...slotPair) func(slotPair) bool {
	return func(p slotPair) bool {
		return slices.Contains(pairs, p)
	}
}

func TestWhichKeysATunnelUses(t *testing.T) {
	old := slotPair{0, 0}
	next := slotPair{1, 0}
	theirs := slotPair{0, 1}
	both := slotPair{1, 1}
	for _, tc := range []struct {
		name            string
		locals, remotes []uint8
		current         *slotPair
		shaken          func(slotPair) bool
		want            slotPair
	}{
		{"at first, without any session", []uint8{0}, []uint8{0}, nil, none, old},
		{"only one pair", []uint8{1}, []uint8{0}, &next, only(next), next},
		{"a new key of this node has no session yet", []uint8{1, 0}, []uint8{0}, &old, only(old), old},
		{"and then one", []uint8{1, 0}, []uint8{0}, &old, only(old, next), next},
		{"the other prefers its new key, without a session", []uint8{0}, []uint8{1, 0}, &old, only(old), old},
		{"and with one", []uint8{0}, []uint8{1, 0}, &old, only(old, theirs), theirs},
		{"both change at once, half of the way", []uint8{1, 0}, []uint8{1, 0}, &old, only(old, next, theirs), old},
		{"both change at once, all of the way", []uint8{1, 0}, []uint8{1, 0}, &old, only(old, next, theirs, both), both},
		{"the other's old key is gone, the new one has no session", []uint8{0}, []uint8{1}, &old, none, theirs},
		{"this node's old key is gone, any that has a session", []uint8{1}, []uint8{1, 0}, &old, only(next), next},
		{"the session in use is lost, another one is there", []uint8{1, 0}, []uint8{0}, &next, only(old), old},
		{"all sessions are lost", []uint8{1, 0}, []uint8{0}, &old, none, old},
		{"an agent that begins anew amid a change", []uint8{1, 0}, []uint8{0}, nil, only(old), old},
	} {
		if got := chooseSlots(tc.locals, tc.remotes, tc.current, tc.shaken); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestHowPacketsGetToANode(t *testing.T) {
	self := tunnelNode("east", 1, 0)
	six := tunnelNode("west", 1, 0)
	six.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("fd00:2:1::/64")}
	six.Address = netip.MustParseAddr("fd00::21")
	narrow := tunnelNode("west", 1, 0)
	narrow.MTU = 1300
	all := identity.EncryptAll
	inter := identity.EncryptInterCluster
	off := identity.EncryptOff
	for _, tc := range []struct {
		name        string
		mode        identity.Encryption
		node        identity.Node
		slots       []uint8
		path        int
		want        identity.TunnelMode
		outer       string // local>remote
		mtu         int
		whyContains string
	}{
		{"itself", all, self, []uint8{0}, 0, identity.TunnelPlain, "172.29.1.11>172.29.1.11", 1390, ""},
		{"all, same cluster", all, tunnelNode("east", 2, 0), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.1.2.2", 1390, ""},
		{"all, another cluster", all, tunnelNode("west", 1, 1), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.2.1.3", 1390, ""},
		{"inter-cluster, same cluster", inter, tunnelNode("east", 2, 0), []uint8{0}, 0, identity.TunnelPlain, "172.29.1.11>172.29.1.12", 1450, ""},
		{"inter-cluster, another cluster", inter, tunnelNode("west", 1, 0), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.2.1.2", 1390, ""},
		{"off, same cluster", off, tunnelNode("east", 2), nil, 0, identity.TunnelPlain, "172.29.1.11>172.29.1.12", 1450, ""},
		{"off, another cluster that is off too", off, tunnelNode("west", 1), nil, 0, identity.TunnelPlain, "172.29.1.11>172.29.2.11", 1450, ""},
		{"off, another cluster that encrypts", off, tunnelNode("west", 1, 0), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.2.1.2", 1390, ""},
		{"off, and no device yet for one that encrypts", off, tunnelNode("west", 1, 0), nil, 0, identity.TunnelClosed, "", 1390, "this node's WireGuard device is missing"},
		{"off, another node that is not yet", off, nodeWithMode("east", all), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.1.2.2", 1390, ""},
		{"off, another that encrypts between clusters", off, nodeWithMode("east", inter), []uint8{0}, 0, identity.TunnelPlain, "172.29.1.11>172.29.1.12", 1450, ""},
		{"all, another node that is off already", all, nodeWithMode("east", off), []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.1.2.2", 1390, ""},
		{"the other has no key", all, tunnelNode("west", 1), []uint8{0}, 0, identity.TunnelClosed, "", 1390, "node west/node1 has not published a WireGuard key"},
		{"this node has no device", all, tunnelNode("west", 1, 0), nil, 0, identity.TunnelClosed, "", 1390, "this node's WireGuard device is missing: no TUN here"},
		{"pod ranges of different families", all, six, []uint8{0}, 0, identity.TunnelClosed, "", 1390, "IP family"},
		{"nodes of different families, in the clear", off, tunnelNodeAt("east", "fd00::12"), nil, 0, identity.TunnelClosed, "", 1450, "node east/node9 has address fd00::12"},
		{"the other's pods take less", all, narrow, []uint8{0}, 0, identity.TunnelWireGuard, "10.1.1.2>10.2.1.2", 1300, ""},
		{"the path takes less", all, narrow, []uint8{0}, 1290, identity.TunnelWireGuard, "10.1.1.2>10.2.1.2", 1290, ""},
		{"the path takes more", all, tunnelNode("west", 1, 0), []uint8{0}, 1400, identity.TunnelWireGuard, "10.1.1.2>10.2.1.2", 1390, ""},
	} {
		self.Encryption = tc.mode
		rules := tunnelRules{self: self, mode: tc.mode, slots: tc.slots, missing: "no TUN here", mtu: testMTUs}
		row := rules.derive(tc.node, nil, transitionPeriod, tc.path, none)
		outer := ""
		if row.Local.IsValid() || row.Remote.IsValid() {
			outer = row.Local.String() + ">" + row.Remote.String()
		}
		if row.Mode != tc.want || outer != tc.outer || row.MTU != tc.mtu ||
			!strings.Contains(row.Why, tc.whyContains) || (row.Why == "") != (tc.whyContains == "") {
			t.Errorf("%s: got %s %s MTU %d %q", tc.name, row.Mode, outer, row.MTU, row.Why)
		}
		if row.Self != (tc.node.NodeName() == self.NodeName()) || row.Address != tc.node.Address {
			t.Errorf("%s: the row is %+v", tc.name, row)
		}
	}
}

// nodeWithMode returns a remote node that advertises an encryption mode.
func nodeWithMode(cluster string, mode identity.Encryption) identity.Node {
	n := tunnelNode(cluster, 2, 0)
	n.Encryption = mode
	return n
}

func tunnelNodeAt(cluster, address string) identity.Node {
	n := tunnelNode(cluster, 9)
	n.Address = netip.MustParseAddr(address)
	return n
}

// newTestEncryption returns the Encryption of east/node1 with a fake WireGuard.
func newTestEncryption(tables *table.Tables, wg *fakeWireGuard) *Encryption {
	return NewEncryption(Config{
		Tables: tables, Node: tunnelNode("east", 1), Mode: identity.EncryptAll, MTU: testMTUs,
		Log:     slog.New(slog.DiscardHandler),
		Open:    func(context.Context) (WireGuard, error) { return wg, nil },
		Publish: func(context.Context, []identity.TunnelKey) {}, Published: func() bool { return true },
		Opened: func() {},
	})
}

func tunnelRow(txn statedb.ReadTxn, tables *table.Tables, node string) identity.Tunnel {
	if row, _, ok := tables.Tunnels.Get(txn, tables.Tunnels.ByKey(node)); ok {
		return row.Object
	}
	return identity.Tunnel{}
}

func TestTunnelsFollowNodesKeysSessionsAndPaths(t *testing.T) {
	tables := tabletest.New(t)
	wg := newFakeWireGuard(0)
	e := newTestEncryption(tables, wg)
	e.Open(t.Context())
	tunnels := New(tables, e)
	tabletest.Run(t, tunnels.Run)
	const west = "west/node1"
	is := func(what string, condition func(identity.Tunnel) bool) {
		t.Helper()
		tabletest.Until(t, tables, tables.Tunnels, what, func(txn statedb.ReadTxn) bool {
			return condition(tunnelRow(txn, tables, west))
		})
	}
	uses := func(outer string) func(identity.Tunnel) bool {
		return func(row identity.Tunnel) bool { return row.Local.String()+">"+row.Remote.String() == outer }
	}
	tabletest.Put(t, tables, tables.Nodes,
		tunnelNode("west", 1, 0),
		tunnelNode("west", 2, 0),
		tunnelNode("north", 1, 0))
	is("there is a tunnel", uses("10.1.1.2>10.2.1.2"))

	name := identity.NodeName{Cluster: "west", Node: "node1"}
	wg.setSessions(name, true, slotPair{0, 0})
	tabletest.Put(t, tables, tables.Nodes, tunnelNode("west", 1, 1, 0))
	is("the other's new key is known, and not used without a session", func(row identity.Tunnel) bool {
		return len(row.Keys) == 2 && uses("10.1.1.2>10.2.1.2")(row)
	})
	wg.setSessions(name, true, slotPair{0, 1})
	is("it is used as soon as there is one", uses("10.1.1.2>10.2.1.3"))
	tabletest.Put(t, tables, tables.Nodes, tunnelNode("west", 1, 1))
	is("the old key is gone", func(row identity.Tunnel) bool {
		return len(row.Keys) == 1 && uses("10.1.1.2>10.2.1.3")(row)
	})

	tunnels.SetMTU("west", 1290)
	is("the path is narrower", func(row identity.Tunnel) bool { return row.MTU == 1290 })
	if row := tunnelRow(tables.DB.ReadTxn(), tables, "north/node1"); row.MTU != 1390 {
		t.Errorf("the MTU toward another cluster is %d too", row.MTU)
	}
	tunnels.SetMTU("west", 0)
	is("the path is as it was", func(row identity.Tunnel) bool { return row.MTU == 1390 })

	tabletest.Remove(t, tables, tables.Nodes, west)
	is("the node is gone", func(row identity.Tunnel) bool { return row.Node == "" })
}

func TestTunnelsAreClosedUntilThereIsADevice(t *testing.T) {
	tables := tabletest.New(t)
	wg := newFakeWireGuard(0)
	e := newTestEncryption(tables, wg)
	broken := true
	e.cfg.Open = func(context.Context) (WireGuard, error) {
		if broken {
			return nil, errors.New("UDP port 51871 is taken")
		}
		return wg, nil
	}
	e.Open(t.Context())
	tabletest.Run(t, New(tables, e).Run)
	tabletest.Put(t, tables, tables.Nodes, tunnelNode("west", 1, 0))
	tabletest.Until(t, tables, tables.Tunnels, "it is closed, with the reason", func(txn statedb.ReadTxn) bool {
		row := tunnelRow(txn, tables, "west/node1")
		return row.Mode == identity.TunnelClosed && strings.Contains(row.Why, "UDP port 51871 is taken")
	})
	broken = false
	e.Open(t.Context())
	tabletest.Until(t, tables, tables.Tunnels, "it is open", func(txn statedb.ReadTxn) bool {
		return tunnelRow(txn, tables, "west/node1").Mode == identity.TunnelWireGuard
	})
}

// A change to one of many nodes derives only that node's row.
func TestOneNodesChangeLooksAtThatNodeAlone(t *testing.T) {
	tables := tabletest.New(t)
	wg := newFakeWireGuard(0, 1)
	e := newTestEncryption(tables, wg)
	e.Open(t.Context())
	tunnels := New(tables, e)
	tabletest.Run(t, tunnels.Run)
	// sessionChecks waits until the table has been processed, and returns the
	// number of session lookups.
	sessionChecks := func() (n int) {
		done := make(chan struct{})
		tunnels.After(t.Context(), func() {
			n = wg.sessionChecks
			wg.sessionChecks = 0
			close(done)
		})
		<-done
		return n
	}
	for i := range 200 {
		tabletest.Put(t, tables, tables.Nodes, tunnelNode("west", i, 0))
	}
	sessionChecks()
	tabletest.Put(t, tables, tables.Nodes, tunnelNode("west", 7, 1, 0))
	if n := sessionChecks(); n == 0 || n > 8 {
		t.Errorf("%d sessions were asked for, because one node of 200 has changed", n)
	}
}

// renewals counts the calls of Renew.
type renewals struct {
	*fakeWireGuard
	count int
}

func (r *renewals) Renew(identity.NodeName, time.Time) { r.count++ }

// Sessions are renewed with nodes that gossip reaches, and kept during a full
// partition.
func TestSessionsOutliveOutages(t *testing.T) {
	tables := tabletest.New(t)
	wg := &renewals{fakeWireGuard: newFakeWireGuard(0)}
	e := NewEncryption(Config{Tables: tables, Mode: identity.EncryptAll})
	e.wg, e.rotator = wg, newRotator(e, wg)
	node := identity.NodeName{Cluster: "west", Node: "node1"}
	expect := func(when string, want int) {
		t.Helper()
		e.Renew(node, time.Now())
		if wg.count != want {
			t.Errorf("%s: made anew %d times, want %d", when, wg.count, want)
		}
	}
	expect("nothing is known against it", 1)
	tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.Unreachable})
	expect("its cluster is not reached", 1)
	tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.Reachable})
	expect("its cluster is reached", 2)
	tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.ReachSelf})
	expect("it is of the own cluster", 3)
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", "node1", true))
	expect("it is dead", 3)
}

// After encryption is turned on or off, a node is never sent packets in a mode
// that it does not accept yet.
func TestTheModeTurns(t *testing.T) {
	self := tunnelNode("east", 1)
	both := only(slotPair{0, 0})
	keyless := nodeWithMode("east", identity.EncryptAll)
	keyless.TunnelKeys = nil
	on := nodeWithMode("east", identity.EncryptAll)
	off := nodeWithMode("east", identity.EncryptOff)
	for _, tc := range []struct {
		name   string
		mode   identity.Encryption
		node   identity.Node
		after  time.Duration
		shaken func(slotPair) bool
		want   identity.TunnelMode
		either bool
	}{
		{"on, and the other has no key yet", identity.EncryptAll, keyless, time.Second, none, identity.TunnelPlain, true},
		{"on, without a session", identity.EncryptAll, off, time.Second, none, identity.TunnelPlain, true},
		{"on, with one", identity.EncryptAll, off, time.Second, both, identity.TunnelWireGuard, true},
		{"on by the other, without a session", identity.EncryptOff, on, time.Second, none, identity.TunnelPlain, true},
		{"on, and there never was a session", identity.EncryptAll, off, transitionPeriod, none, identity.TunnelWireGuard, false},
		{"on, and there never was a key", identity.EncryptAll, keyless, transitionPeriod, none, identity.TunnelClosed, false},
		{"off, and the other may not know", identity.EncryptOff, off, time.Second, both, identity.TunnelWireGuard, true},
		{"off, and it knows", identity.EncryptOff, off, propagationDelay, both, identity.TunnelPlain, true},
		{"off for long", identity.EncryptOff, off, transitionPeriod, both, identity.TunnelPlain, false},
	} {
		rules := tunnelRules{self: self, mode: tc.mode, slots: []uint8{0}, mtu: testMTUs}
		if row := rules.derive(tc.node, nil, tc.after, 0, tc.shaken); row.Mode != tc.want || row.Either != tc.either {
			t.Errorf("%s: got %s, either %t", tc.name, row.Mode, row.Either)
		}
	}
}

// During a transition, plain packets are sent only to nodes that were getting
// plain packets before.
func TestOnlyAChangeTurns(t *testing.T) {
	tables := tabletest.New(t)
	enc := newTestEncryption(tables, &fakeWireGuard{})
	was := tunnelNode("east", 2)
	wasNot := tunnelNode("east", 3)
	closed := tunnelNode("east", 4)
	enc.cfg.Before = map[netip.Addr]identity.TunnelMode{
		was.Address: identity.TunnelPlain, wasNot.Address: identity.TunnelWireGuard,
	}
	d := New(tables, enc)
	turns := func(n identity.Node) bool { return d.sinceModeChange(enc.rules(), n) < transitionPeriod }
	if !turns(was) || turns(wasNot) || turns(closed) {
		t.Error("encryption was turned on for one node, and not for the others")
	}
	delete(d.modeChanges, was.NodeName())
	if turns(was) {
		t.Error("a node that has gone and come again is sent packets without encryption")
	}
	late := New(tables, enc)
	late.started = late.started.Add(-startupModesTTL)
	if late.sinceModeChange(enc.rules(), was) < transitionPeriod {
		t.Error("a node that comes late is sent packets without encryption")
	}
}
