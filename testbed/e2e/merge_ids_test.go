package e2e

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// onlyClients admits the pods named client of any cluster to the shop.
const onlyClients = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-clients}
spec:
  podSelector: {matchLabels: {app: shop}}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: client}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]
`

// mergingCluster has the pods of one cluster, and its view of the test-bed.
type mergingCluster struct {
	*mesh
	server, client, stranger *testbed.PodStatus
}

// startMerging starts a cluster's pods, its Service and its policy. The order of the
// names decides which identities the pods get.
func (b policyBed) startMerging(cluster string, names ...string) mergingCluster {
	b.Helper()
	pods := map[string]*testbed.PodStatus{}
	for _, name := range names {
		pods[name] = b.serverAt(cluster, "node1", name, name, netip.Addr{})
	}
	b.declare(shop, cluster)
	b.apply(cluster, onlyClients)
	m := &mesh{T: b.T, bed: b.bed, shop: "http://" + b.serviceIP(cluster) + "/"}
	return mergingCluster{m, pods["shop"], pods["client"], pods["stranger"]}
}

// waitShopIn waits until the shop is served by a number of clusters without a failure.
func (c mergingCluster) waitShopIn(clusters int) {
	c.Helper()
	c.eventually(fmt.Sprintf("%d clusters serve the shop of %s", clusters, c.client.Cluster), func() string {
		r, err := c.load(c.Context(), c.client.Cluster, 50, time.Second)
		if err != nil || r.Failed > 0 || len(r.By) != clusters {
			return fmt.Sprintf("%+v, %v", r, err)
		}
		return ""
	})
}

// wantPolicyFor checks that the client of c reaches the server of another cluster, and
// that its stranger does not.
func (c mergingCluster) wantPolicyFor(to mergingCluster) {
	c.Helper()
	at := c.aliasIn(c.client.Cluster, to.server.Cluster, to.server.Address)
	c.waitServed(c.netnsOf(c.client), at, to.server.Cluster+"/shop")
	c.waitServed(c.netnsOf(c.stranger), c.aliasIn(c.client.Cluster, to.server.Cluster, to.client.Address),
		to.server.Cluster+"/client") // no policy selects it
	if served, err := fetch(c.netnsOf(c.stranger), netip.AddrPortFrom(at, 8080).String()); err == nil {
		c.Errorf("the policy of %s admits the stranger of %s: %+v", to.server.Cluster, c.client.Cluster, served)
	}
}

// wantNoFailure runs fn while each cluster's client sends requests to the shop.
func wantNoFailure(all []mergingCluster, fn func()) {
	if len(all) == 0 {
		fn()
		return
	}
	c := all[0]
	r := c.during(c.client.Cluster, 20, func() { wantNoFailure(all[1:], fn) })
	if r.Failed > 0 || r.Requests == 0 {
		c.Errorf("%d of %d requests from %s failed: %v", r.Failed, r.Requests, c.client.Cluster, r.Errors)
	}
}

// Two meshes with the same cluster IDs and CIDRs merge under traffic and under policy.
func TestMeshesWithTheSameIDsMerge(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	names := []string{"east", "west", "north", "south"}
	ids := map[string]identity.ClusterID{"east": 1, "west": 2, "north": 1, "south": 2}
	b := newPolicyBed(t, testbed.Options{Clusters: names, Nodes: 1, IDOf: ids, SameRanges: true, Unconnected: true})
	// In the second mesh, a stranger has the identity that a client has in the first.
	east := b.startMerging("east", "shop", "client", "stranger")
	west := b.startMerging("west", "shop", "client", "stranger")
	north := b.startMerging("north", "shop", "stranger", "client")
	south := b.startMerging("south", "shop", "stranger", "client")
	all := []mergingCluster{east, west, north, south}
	b.connect("east", "west")
	b.connect("north", "south")
	for _, c := range all {
		c.waitShopIn(2)
	}

	open := map[string]func() (int, error){
		"east to west":   b.keepConnection("east", "client", b.aliasIn("east", "west", west.server.Address)),
		"north to south": b.keepConnection("north", "client", b.aliasIn("north", "south", south.server.Address)),
	}
	wantNoFailure(all, func() {
		said, code := b.join("west", "north")
		if code != 0 {
			t.Fatalf("connect ended with %d:\n%s", code, said)
		}
		b.wantSaid(said, "alias ID")
		for _, cluster := range names {
			for _, peer := range names {
				if peer != cluster {
					b.wantConnected(cluster, peer)
				}
			}
		}
	})
	for name, end := range open {
		if requests, err := end(); err != nil || requests == 0 {
			t.Errorf("the open connection from %s failed after %d requests: %v", name, requests, err)
		}
	}

	for _, c := range all {
		c.waitShopIn(4)
		name := c.client.Cluster
		b.eventually(name+" is healthy and has kept its ID", func() string { return b.notID(name, "node1", ids[name]) })
	}
	east.wantPolicyFor(north) // the same ID
	north.wantPolicyFor(west) // the ID of a peer, in both directions
	b.waitSaid("east/node1", "its own ID is 1", "peers", "north")
	b.waitSaid("east/node1", "east/node1 → north/node1", "observe", "--last", "1000", "--cluster", "north")

	// The aliases outlast an agent, and apply to the address of a new WireGuard key.
	wantNoFailure([]mergingCluster{east, north}, func() {
		agent := testbed.Victim{Kind: "agent", Cluster: "north", Node: "node1"}
		b.kill(agent)
		b.start(agent)
		b.wantConnected("north", "east")
		b.rotate("north/node1")
	})
}

// The pod-network IPs of nodes without a pod CIDR contain the cluster ID, so these nodes
// have the same ones. Their packets also carry the identity expected at the destination.
func TestRoutedByAddressWithTheSameID(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	b := vpcMesh(t, testbed.Options{
		Network: testbed.NetworkAzure, SameRanges: true, Nodes: 1, IDOf: map[string]identity.ClusterID{"west": 1},
	})
	east, west := b.server("east", "node1", "a"), b.server("west", "node1", "a")
	b.wantConnected("east", "west") // probes use the pod-network IPs
	b.wantConnected("west", "east")
	b.talkByAlias(east, west)
	b.talkByAlias(west, east)
	b.waitServers(east, b.declare(shop, "west", "east")[0], false, "east/a", "west/a")
	b.waitWell("east", "west")
}

func TestOlderReleaseWithTheSameIDIsRejected(t *testing.T) {
	testenv.Release(t, testenv.Compat)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1, Unconnected: true, IDOf: map[string]identity.ClusterID{"west": 1}})
	b.startRelease("west", "node1", latestRelease)
	said, code := b.join("west", "east")
	b.wantSaid(said, "cluster ID 1", "upgrade Causeway on all nodes of west")
	if code == 0 || b.peerOf("east", "west") != nil {
		t.Errorf("connect ended with %d:\n%s", code, said)
	}
}
