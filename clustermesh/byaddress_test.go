package clustermesh

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
)

// In these tests, the VPC is 10.0.0.0/16. It has the nodes and pods of both
// clusters, and a database at 10.0.0.99.

func inVPC(name string, id identity.ClusterID, pods ...string) identity.ClusterInfo {
	return identity.ByAddressCluster(identity.ClusterInfo{
		Name: name, ID: id, PodCIDRs: prefixes(pods...), ServiceCIDRs: prefixes("172.20.0.0/16"), Version: "1",
	})
}

func wroteInfo(info identity.ClusterInfo) kvstore.Event {
	return putEvent(identity.ClusterKey, identity.EncodeCluster(info))
}

// numbered returns node N of west, at 10.0.0.1N.
func numbered(n uint16) identity.Node {
	node := node(fmt.Sprint("node", n), fmt.Sprint("10.0.0.1", n), "10.0.0.0/24")
	node.PodCIDRs = nil
	node.Number = n
	node.Families = []identity.Family{identity.IPv4}
	return node
}

func claimOf(ip, owner string, claimed uint64) identity.Address {
	a := address(ip, owner, identity.Compose(2, 300+uint16(claimed)))
	a.Claimed = claimed
	return a
}

func keyOf(a identity.Address) string { return identity.ClaimKey("west", a.Node, a.Prefix.Addr()) }

func wroteClaim(a identity.Address) kvstore.Event {
	return putEvent(keyOf(a), identity.EncodeAddress(a))
}

func aliasList(pairs ...string) (aliases identity.Aliases) {
	for pair := range slices.Chunk(prefixes(pairs...), 2) {
		aliases = append(aliases, identity.Alias{Real: pair[0], Local: pair[1]})
	}
	return aliases
}

var vpcAliases = aliasList("10.0.0.0/16", "100.104.0.0/16", "172.20.0.0/16", "100.105.0.0/16")

// sharedVPC returns east's view of west, which has three nodes.
func sharedVPC(t *testing.T) *mesh {
	m := stopped(t)
	m.follower.Claims = NewClaims(inVPC("east", 1, "10.0.0.0/16"))
	m.follower.Claims.SetAliases("west", vpcAliases)
	m.apply(5, true, wroteInfo(inVPC("west", 2, "10.0.0.0/16")), nodeEvent(numbered(1)), nodeEvent(numbered(2)),
		nodeEvent(numbered(3)))
	return m
}

// ownerOf returns the node that an IP of west is routed to, or "".
func (m *mesh) ownerOf(ip string) string {
	row, _, ok := m.tables.Addresses.Get(m.tables.DB.ReadTxn(), m.tables.Addresses.ByKey("west/"+ip+"/32"))
	if !ok {
		return ""
	}
	if node, _ := m.tables.NodeAt(m.tables.DB.ReadTxn(), row.Object.NodeAddress); node.Node != row.Object.Node {
		m.t.Errorf("%s belongs to %s, but is routed to %s", ip, row.Object.Node, row.Object.NodeAddress)
	}
	return row.Object.Node
}

// Three nodes claim, republish and withdraw one address. etcd and gossip each
// deliver that history at their own pace, and gossip loses and reorders updates.
func TestLatestClaimWinsInAnyOrder(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 1))
		m := sharedVPC(t)
		var stored []kvstore.Event
		var gossiped []News
		held := map[string]identity.Address{}
		for step := uint64(1); step <= 12; step++ {
			node := fmt.Sprint("node", 1+random.IntN(3))
			claim, has := held[node]
			if has && random.IntN(2) == 0 {
				delete(held, node)
				stored = append(stored, deleteEvent(keyOf(claim)))
				if random.IntN(4) > 0 {
					gossiped = append(gossiped, News{
						Node: node, Key: keyOf(claim), Version: claim.Version, Withdrawn: true,
					})
				}
				continue
			}
			if !has { // Otherwise its agent restarts, and rewrites the claim.
				claim = claimOf("10.0.1.7", node, step)
			}
			claim.Incarnation = step
			held[node] = claim
			stored = append(stored, wroteClaim(claim))
			if random.IntN(4) > 0 {
				gossiped = append(gossiped, News{
					Node: node, Key: keyOf(claim), Version: claim.Version, Value: identity.EncodeAddress(claim),
				})
			}
		}
		random.Shuffle(len(gossiped), func(i, j int) { gossiped[i], gossiped[j] = gossiped[j], gossiped[i] })
		var history []string
		for len(stored)+len(gossiped) > 0 {
			if len(gossiped) == 0 || (len(stored) > 0 && random.IntN(2) == 0) {
				n := 1 + random.IntN(min(3, len(stored)))
				m.apply(9, false, stored[:n]...)
				for _, ev := range stored[:n] {
					history = append(history, fmt.Sprintf("etcd (batch of %d): %s %s", n, ev.Key, ev.Value))
				}
				stored = stored[n:]
			} else {
				history = append(history, fmt.Sprintf("gossip: %s %v, withdrawn: %t",
					gossiped[0].Key, gossiped[0].Version, gossiped[0].Withdrawn))
				m.follower.Offer(gossiped[0])
				m.follower.applyGossip(time.Now())
				gossiped = gossiped[1:]
			}
		}
		var want identity.Address
		for _, claim := range held {
			if claim.Claimed > want.Claimed {
				want = claim
			}
		}
		if got := m.ownerOf("100.104.1.7"); got != want.Node || len(m.refusals.List()) > 0 {
			t.Fatalf("seed %d: the owner is %q, want %q; rejected: %v\n%s",
				seed, got, want.Node, m.refusals.List(), strings.Join(history, "\n"))
		}
	}
}

func TestNodeCannotTouchAnotherNodesClaim(t *testing.T) {
	m := sharedVPC(t)
	claim := claimOf("10.0.1.7", "node1", 5)
	m.apply(6, false, wroteClaim(claim))
	forged := claimOf("10.0.1.7", "node2", 9)
	forged.Sequence = 9
	m.follower.Offer(News{Node: "node2", Key: keyOf(claim), Version: forged.Version, Withdrawn: true})
	m.follower.Offer(News{
		Node: "node2", Key: keyOf(claim), Version: forged.Version, Value: identity.EncodeAddress(forged),
	})
	m.follower.applyGossip(time.Now())
	m.apply(7, false, deleteEvent(keyOf(forged)), addressEvent(forged))
	if got := m.ownerOf("100.104.1.7"); got != "node1" {
		t.Errorf("the owner is %q", got)
	}
	m.refused("addresses/west/10.0.1.7", "its nodes must publish claims")
}

// The tables hold only aliases and reserved addresses, regardless of the CIDRs
// that a peer announces.
func TestPeerCannotCaptureAVPCAddress(t *testing.T) {
	const database = "10.0.0.99"
	ordinary := identity.ClusterInfo{
		Name: "west", ID: 2, PodCIDRs: prefixes("10.0.0.0/16"), ServiceCIDRs: prefixes("172.20.0.0/16"), Version: "1",
	}
	east := identity.ClusterInfo{
		Name: "east", ID: 1, PodCIDRs: prefixes("10.1.0.0/16"), ServiceCIDRs: prefixes("10.96.0.0/16"), Version: "1",
	}
	atDatabase := numbered(2)
	atDatabase.Address = netip.MustParseAddr(database)
	service := tabletest.Shop("west", 2, database)
	rest := []kvstore.Event{
		putEvent(lb.ServiceKey("west", service.Name), lb.EncodeService(service)),
		sliceEvent(westSlice(1, "10.0.0.98@node1")),
	}
	byAddress := append([]kvstore.Event{
		nodeEvent(numbered(1)), nodeEvent(atDatabase), wroteClaim(claimOf(database, "node1", 1)),
	}, rest...)
	withCIDRs := append([]kvstore.Event{
		nodeEvent(node("node1", "10.9.0.99", "10.0.0.0/24")),
		addressEvent(address(database, "node1", identity.Compose(2, 300))),
	}, rest...)
	for name, c := range map[string]struct {
		self, peer identity.ClusterInfo
		entries    []kvstore.Event
	}{
		"both routed by address": {inVPC("east", 1, "10.0.0.0/16"), inVPC("west", 2, "10.0.0.0/16"), byAddress},
		"only the peer":          {east, inVPC("west", 2, "10.0.0.0/16"), byAddress},
		"only this cluster":      {inVPC("east", 1, "10.7.0.0/16"), ordinary, withCIDRs},
	} {
		t.Run(name, func(t *testing.T) {
			m := stopped(t)
			m.follower.Claims = NewClaims(c.self)
			m.apply(5, true, append(c.entries, wroteInfo(c.peer))...)
			if keys := tabletest.Keys(m.tables.DB.ReadTxn(), m.tables.Addresses); keys != "" ||
				!m.follower.State().Overlaps {
				t.Errorf("without aliases, the rows are %q", keys)
			}
			m.follower.Claims.SetAliases("west", vpcAliases)
			for range 2 {
				m.follower.retryConflicts()
			}
			if m.ownerOf("100.104.0.99") != "node1" || !slices.Equal(m.backends(), []string{"100.104.0.98@node1"}) {
				t.Errorf("the pod and backend are missing at their aliases: %v", m.refusals.List())
			}
			txn := m.tables.DB.ReadTxn()
			routed := m.follower.Claims.Ranges()
			for row := range m.tables.Addresses.All(txn) {
				routed = append(routed, row.Object.Prefix)
			}
			for _, p := range routed {
				if slices.ContainsFunc(prefixes("10.0.0.0/16", "10.7.0.0/16", "10.9.0.0/16"), p.Overlaps) {
					t.Errorf("%s is routed or blackholed", p)
				}
			}
			if s := m.tables.ServicesNamed(txn, service.Name); len(s) != 1 || len(s[0].ClusterIPs) > 0 {
				t.Errorf("the Service is %+v, want one without cluster IPs", s)
			}
		})
	}
}

func TestNewRangeWaitsAloneForItsAlias(t *testing.T) {
	m := stopped(t) // as after a restart, when the record is behind
	m.follower.Claims.SetAliases("west", vpcAliases)
	m.apply(5, true, wroteInfo(inVPC("west", 2, "10.0.0.0/16", "10.8.0.0/16")), nodeEvent(numbered(1)),
		wroteClaim(claimOf("10.0.1.7", "node1", 1)), wroteClaim(claimOf("10.8.1.7", "node1", 1)),
		sliceEvent(westSlice(1, "10.0.0.11@node1", "10.0.1.7@node1", "10.8.1.7@node1")))
	if m.ownerOf("100.104.1.7") != "node1" || m.ownerOf("10.8.1.7") != "" ||
		!slices.Equal(m.backends(), []string{"100.104.1.7@node1"}) {
		t.Errorf("before the alias: backends %v, addresses %s",
			m.backends(), tabletest.Keys(m.tables.DB.ReadTxn(), m.tables.Addresses))
	}
	if s := m.follower.State(); !s.Synced || !s.Overlaps || len(s.Announced.PodCIDRs) != 2 {
		t.Errorf("the state does not ask for an alias: %+v", s)
	}
	if !m.follower.Claims.SetAliases("west", slices.Concat(vpcAliases, aliasList("10.8.0.0/16", "100.106.0.0/16"))) {
		t.Fatal("a new alias would cut off the peer")
	}
	m.follower.retryConflicts()
	if m.ownerOf("100.106.1.7") != "node1" || len(m.backends()) != 2 || len(m.follower.waiting.entries) > 0 ||
		m.follower.State().Overlaps {
		t.Errorf("after the alias: backends %v, %d entries wait", m.backends(), len(m.follower.waiting.entries))
	}
	node, _ := m.tables.KnownNodes(m.tables.DB.ReadTxn()).ByName(identity.NodeName{Cluster: "west", Node: "node1"})
	if got := node.Ranges.String(); got != "10.0.0.0/16 is 100.104.0.0/16, 10.8.0.0/16 is 100.106.0.0/16" {
		t.Errorf("the datapath is given %s", got)
	}
}

// Nodes and pods get their addresses from one subnet.
func TestAddressMovesBetweenAPodAndANode(t *testing.T) {
	m := stopped(t)
	west := inVPC("west", 2, "10.0.0.0/16")
	m.follower = NewFollower(FollowerConfig{
		Cluster: "west", ID: 2, Self: identity.NodeName{Cluster: "west", Node: "node9"},
		Tables: m.tables, Refusals: m.refusals, Claims: NewClaims(west), Log: m.follower.Log,
	})
	claim := claimOf("10.0.0.12", "node1", 1)
	for _, step := range []struct {
		event kvstore.Event
		want  string
	}{
		{wroteInfo(west), ""},
		{nodeEvent(numbered(1)), ""},
		{wroteClaim(claim), "node1"},
		{nodeEvent(numbered(2)), "node2"},
		{deleteEvent(keyOf(claim)), "node2"},
		{wroteClaim(version(claim, 2)), "node2"},
		{deleteEvent(identity.NodeKey("west", "node2")), "node1"},
	} {
		m.apply(9, false, step.event)
		if m.ownerOf("10.0.0.12") != step.want {
			t.Fatalf("after %s, the owner is %q, want %q", step.event.Key, m.ownerOf("10.0.0.12"), step.want)
		}
	}
}

func TestOnlyPodsAreExported(t *testing.T) {
	nodes := identity.NodeList{numbered(1)}
	for reason, b := range map[string]lb.Backend{
		"":                      {Address: netip.MustParseAddr("10.0.1.7"), Node: "node1", Endpoint: "web/shop"},
		"is not a pod's":        {Address: netip.MustParseAddr("10.0.0.99")},
		"uses the host network": {Address: netip.MustParseAddr("10.0.0.11"), Node: "node1", Endpoint: "web/shop"},
	} {
		b.Cluster = "west"
		if err := checkPodBackend(nodes, b); (err == nil) != (reason == "") ||
			(err != nil && !strings.Contains(err.Error(), reason)) {
			t.Errorf("%s: got %v, want %q", b.Address, err, reason)
		}
	}
}
