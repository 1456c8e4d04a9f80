package e2e

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// wantAnswers waits until a cluster's server answers with exactly these clusters.
func (b *publicBed) wantAnswers(when, at string, clusters ...string) {
	b.Helper()
	var want []string
	for _, cluster := range clusters {
		want = append(want, b.gateways[cluster].String())
	}
	b.eventually(fmt.Sprintf("%s, %s answers with %v", when, at, clusters), func() string {
		got := map[string]int{}
		for range 25 { // The draws are even, so these include a share of 10%.
			got[b.resolve(at, "tcp", publicName)]++
		}
		if !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
			return fmt.Sprintf("got %v\n%s", got, b.describe(at))
		}
		return ""
	})
}

// watchAnswers queries a cluster's server until stop is called, which fails the test
// if any response was not a gateway's address.
func (b *publicBed) watchAnswers(at string) (stop func()) {
	ctx, cancel := context.WithCancel(b.Context())
	result := make(chan map[string]int, 1)
	go func() {
		got := map[string]int{}
		for wait.Sleep(ctx, 50*time.Millisecond) {
			got[b.resolve(at, "tcp", publicName)]++
		}
		result <- got
	}()
	return func() {
		b.Helper()
		cancel()
		got := <-result
		b.Logf("%s responded with %v", at, got)
		for _, address := range b.gateways {
			delete(got, address.String())
		}
		for response, n := range got {
			if !strings.Contains(response, "timeout") { // as on a busy machine
				b.Errorf("%d queries at %s got %s", n, at, response)
			}
		}
	}
}

func TestGlobalDNSThroughFaults(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Tools(t, "nft")
	parallel(t)
	b := newPublicBed(t, agent.GlobalDNSConfig{Probe: true}, "east", "west")
	both := func(when string) {
		t.Helper()
		b.wantAnswers(when, "east", "east", "west")
		b.wantAnswers(when, "west", "east", "west")
	}
	both("at first")
	defer b.watchAnswers("west")()

	// The tunnel stays up, so only the probe can tell.
	b.command("west/node1", "nft", fmt.Sprintf(
		"table ip blocked { chain out { type filter hook output priority 0; ip daddr %s drop; }; }", b.gateways["east"]))
	b.wantAnswers("with east's address blocked", "west", "west")
	b.wantStatus("cannot connect to " + b.gateways["east"].String())
	b.command("west/node1", "nft", "delete table ip blocked")
	both("with the address unblocked")

	b.must(b.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}))
	b.wantAnswers("in a partition", "east", "east")
	b.wantAnswers("in a partition", "west", "west")
	b.must(b.bed.HealAll(t.Context()))
	both("after the partition")

	// A change of readiness shows that west publishes again.
	replaceBackend := func(after, old, next string) {
		t.Helper()
		_, err := b.bed.DeletePod(t.Context(), "west", old, 0)
		b.must(err)
		for _, at := range []string{"west", "east"} {
			b.wantAnswers("after "+after+" and the loss of west's backend", at, "east")
		}
		b.server("west", "node1", next)
		both("with a new backend")
	}
	westAgent := testbed.Victim{Kind: "agent", Cluster: "west", Node: "node1"}
	b.kill(westAgent)
	b.start(westAgent)
	replaceBackend("an agent's crash", "shop", "shop-2")

	etcd := testbed.Victim{Kind: "kvstore", Cluster: "west"}
	b.kill(etcd)
	b.must(os.RemoveAll(b.bed.Internals().Path("west", "kvstore", "data")))
	b.start(etcd)
	replaceBackend("the loss of etcd's data", "shop-2", "shop-3")

	scope := func(cluster, peer, direction, namespaces string) {
		t.Helper()
		b.command(cluster+"/node1", "clustermesh", "peers", "set-scope", peer, direction, namespaces)
	}
	for _, s := range [][3]string{{"west", "east", "--import"}, {"east", "west", "--export"}} {
		scope(s[0], s[1], s[2], "other")
		b.wantAnswers("with "+s[2]+" other", "west", "west")
		scope(s[0], s[1], s[2], "default")
		both("with " + s[2] + " default")
	}

	b.kill(etcd)
	b.kill(westAgent)
	b.start(westAgent)
	b.wantAnswers("after a restart without etcd", "west", "east", "west")
	b.kill(testbed.Victim{Kind: "cluster", Cluster: "east"})
	b.wantAnswers("after east's death", "west", "west")
	b.eventually("the agent has found east dead", func() string {
		if said := b.describe("west"); !strings.Contains(said, "State:unreachable") {
			return said
		}
		return ""
	})
}

// The Gateways are on the nodes' addresses, and east comes first.
func TestGlobalDNSAvoidsDeadAddresses(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)
	o := testbed.Options{Nodes: 2, GlobalDNS: agent.GlobalDNSConfig{Zones: []string{publicZone}}}
	b := &publicBed{policyBed: newPolicyBed(t, o), servers: map[string]netip.Addr{}}
	gateway := strings.NewReplacer(`addresses: [{value: "%s"}]`, "",
		`"true"}`, `"true", causeway.io/failover: "east,west"}`).Replace(publicGateway)
	for _, c := range []string{"east", "west"} {
		b.servers[c] = b.clusterState(c).Nodes[0].Address
	}
	for _, c := range []string{"east", "west"} {
		b.server(c, "node2", "shop")
		b.declare(publicService, c)
		b.command(c+"/node1", "sh", "-c", `printf %s "$0" | clustermesh gateway apply -f -`, gateway)
		if c == "east" {
			b.waitPrinted("east/node1", "also served by west, where it is not declared", "status", "--verbose")
			b.awaitAnswer("while only east declares it", "west", publicName, "SERVFAIL")
		}
	}
	want := func(when string, first netip.Addr) {
		t.Helper()
		b.awaitAnswer(when, "east", publicName, first)
		b.awaitAnswer(when, "west", publicName, first)
	}
	occupy := func(node string) (l net.Listener) {
		b.must(host.InNS(b.bed.Internals().NodeNS("east", node), func() (err error) {
			l, err = net.Listen("tcp", ":80")
			return err
		}))
		t.Cleanup(func() { l.Close() })
		return l
	}
	want("at first", b.servers["east"])
	first := occupy("node1")
	want("with one node's port taken", b.clusterState("east").Nodes[1].Address)
	occupy("node2")
	want("with both ports taken", b.servers["west"])
	b.must(first.Close())
	want("with a free port", b.servers["east"])

	b.wantPrinted(b.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--import", "default"),
		"--global-dns-peers")
	b.awaitAnswer("with an import scope", "east", "west.ns."+publicZone, "SERVFAIL")

	b.kill(testbed.Victim{Kind: "kvstore", Cluster: "east"})
	b.kill(testbed.Victim{Kind: "node", Cluster: "east", Node: "node2"})
	want("without east's etcd and its backend's node", b.servers["west"])
}
