package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// storeAt returns how a node sees a cluster's etcd.
func (m *mesh) storeAt(cluster, node, of string) (api.Store, error) {
	client := m.bed.Client(cluster, node)
	defer client.Close()
	status, err := client.Status(m.Context())
	if err != nil {
		return api.Store{}, err
	}
	i := slices.IndexFunc(status.Stores, func(s api.Store) bool { return s.Cluster == of })
	if i < 0 {
		return api.Store{}, fmt.Errorf("%s/%s does not watch %s", cluster, node, of)
	}
	return status.Stores[i], nil
}

// awaitProxies waits until two of the nodes watch a peer's etcd, and the others
// watch it through those.
func (m *mesh) awaitProxies(cluster, peer string, nodes []string) (proxies []string) {
	m.Helper()
	m.eventually("two nodes of "+cluster+" watch "+peer, func() string {
		via := map[string][]string{}
		proxies = nil
		for _, node := range nodes {
			s, err := m.storeAt(cluster, node, peer)
			if err != nil || !s.Connected || !s.Synced {
				return fmt.Sprintf("%s: %+v, %v", node, s, err)
			}
			if len(s.Via) == 0 {
				proxies = append(proxies, node)
			} else {
				via[node] = slices.Sorted(slices.Values(s.Via))
			}
		}
		for _, through := range via {
			if !slices.Equal(through, proxies) {
				return fmt.Sprintf("direct: %v, through others: %v", proxies, via)
			}
		}
		if len(proxies) != 2 {
			return fmt.Sprintf("direct: %v", proxies)
		}
		return ""
	})
	return proxies
}

// East has node credentials and west shared ones, which authenticate differently.
func TestNodesShareWatchesOnPeers(t *testing.T) {
	testenv.Release(t, testenv.Store)
	m := newMeshOf(t, testbed.Options{Nodes: 4, NodeCredentials: true, SharedCredentials: []string{"west"}})
	ctx := t.Context()
	nodes := m.nodesOf("east")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// Gossip does not carry Services, so they show that the watch works.
	wantService := func(name string, nodes []string) {
		t.Helper()
		west := m.bed.Client("west", "node1")
		defer west.Close()
		_, err := west.ApplyServices(ctx, []byte(strings.Replace(shop, "name: shop", "name: "+name, 1)))
		must(err)
		begun := time.Now()
		for _, node := range nodes {
			east := m.bed.Client("east", node)
			m.eventually(node+" has west's Service "+name, func() string {
				if services, err := east.Services(ctx); err != nil || !strings.Contains(fmt.Sprint(services), name) {
					return fmt.Sprint(services, err)
				}
				return ""
			})
			east.Close()
		}
		t.Logf("Service %s reached all nodes after %s", name, time.Since(begun).Round(time.Millisecond))
	}
	without := func(all []string, some ...string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(n string) bool { return slices.Contains(some, n) })
	}
	m.awaitProxies("west", "east", m.nodesOf("west"))
	proxies := m.awaitProxies("east", "west", nodes)
	follower := without(nodes, proxies...)[0]
	m.waitPrinted("east/"+follower, "synced via ", "status", "--verbose")
	m.waitPrinted("east/"+follower, "watched through ", "troubleshoot", "west")
	wantService("at-first", nodes)

	restarted := testbed.Victim{Kind: "agent", Cluster: "east", Node: follower}
	must(m.bed.Kill(ctx, restarted))
	must(m.bed.Start(ctx, restarted))
	m.awaitProxies("east", "west", nodes)
	m.waitBackends(8)

	peerEtcd := testbed.Victim{Kind: "kvstore", Cluster: "west"}
	must(m.bed.Kill(ctx, peerEtcd))
	for _, node := range nodes {
		m.eventually(node+" reports that west's etcd is down", func() string {
			if s, err := m.storeAt("east", node, "west"); err != nil || s.Connected || !strings.Contains(s.LastError, "refused") {
				return fmt.Sprintf("%+v, %v", s, err)
			}
			return ""
		})
	}
	m.waitBackends(8)
	must(m.bed.Start(ctx, peerEtcd))
	m.awaitProxies("east", "west", nodes)

	// Neither the proxies nor their replacement need the local etcd.
	must(m.bed.Kill(ctx, testbed.Victim{Kind: "kvstore", Cluster: "east"}))
	wantService("without-etcd", nodes)
	must(m.bed.Kill(ctx, testbed.Victim{Kind: "agent", Cluster: "east", Node: proxies[0]}))
	wantService("without-proxy", without(nodes, proxies[0]))
	m.awaitProxies("east", "west", without(nodes, proxies[0]))
	must(m.bed.Start(ctx, testbed.Victim{Kind: "agent", Cluster: "east", Node: proxies[0]}))
	wantService("after-restart", nodes)
}
