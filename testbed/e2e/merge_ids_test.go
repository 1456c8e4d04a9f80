package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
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
func (b policyBed) startMerging(cluster, service string, names ...string) mergingCluster {
	b.Helper()
	pods := map[string]*testbed.PodStatus{}
	for _, name := range names {
		pods[name] = b.serverAt(cluster, "node1", name, name, netip.Addr{})
	}
	b.declare(service, cluster)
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

// ipOf returns the IP of a peer's pod, or its alias if it has one.
func (c mergingCluster) ipOf(pod *testbed.PodStatus) netip.Addr {
	c.Helper()
	return c.peerOf(c.client.Cluster, pod.Cluster).Aliases.Local(pod.Address)
}

// wantPolicyFor checks that the client of c reaches the server of another cluster, and
// that its stranger does not.
func (c mergingCluster) wantPolicyFor(to mergingCluster) {
	c.Helper()
	at := c.ipOf(to.server)
	c.waitServed(c.netnsOf(c.client), at, to.server.Cluster+"/shop")
	c.waitServed(c.netnsOf(c.stranger), c.ipOf(to.client), to.server.Cluster+"/client") // no policy selects it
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
	report := c.Logf
	if r.Failed > 0 || r.Requests == 0 {
		report = c.Errorf
	}
	report("%d of %d requests from %s failed: %v", r.Failed, r.Requests, c.client.Cluster, r.Errors)
}

// sameIDs are those of the meshes east–west and north–south.
var sameIDs = map[string]identity.ClusterID{"east": 1, "west": 2, "north": 1, "south": 2}

// mergeSameIDs merges two meshes with the same IDs under traffic and under policy. West
// and south stay apart if both only dial out.
func mergeSameIDs(t *testing.T, o testbed.Options, service string) (b policyBed, east, north mergingCluster) {
	o.Clusters = []string{"east", "west", "north", "south"}
	o.IDOf = sameIDs
	o.Nodes = 1
	o.Unconnected = true
	b = newPolicyBed(t, o)
	// In the second mesh, a stranger has the identity that a client has in the first.
	east = b.startMerging("east", service, "shop", "client", "stranger")
	west := b.startMerging("west", service, "shop", "client", "stranger")
	north = b.startMerging("north", service, "shop", "stranger", "client")
	south := b.startMerging("south", service, "shop", "stranger", "client")
	all := []mergingCluster{east, west, north, south}
	b.connect("east", "west")
	b.connect("north", "south")
	for _, c := range all {
		c.waitShopIn(2)
	}
	peersOf := func(cluster string) []string {
		return slices.DeleteFunc(slices.Clone(o.Clusters), func(peer string) bool {
			return peer == cluster || (o.NATOf[peer] == testbed.NATDialOut && o.NATOf[cluster] == testbed.NATDialOut)
		})
	}

	open := map[string]func() (int, error){
		"east to west":   b.keepConnection("east", "client", east.ipOf(west.server)),
		"north to south": b.keepConnection("north", "client", north.ipOf(south.server)),
	}
	wantNoFailure(all, func() {
		b.mustJoin("east", "south", "alias ID", "merged the meshes")
		for _, cluster := range o.Clusters {
			for _, peer := range peersOf(cluster) {
				b.wantConnected(cluster, peer)
			}
		}
	})
	for name, end := range open {
		if requests, err := end(); err != nil || requests == 0 {
			t.Errorf("the open connection from %s failed after %d requests: %v", name, requests, err)
		}
	}

	for _, c := range all {
		name := c.client.Cluster
		c.waitShopIn(1 + len(peersOf(name)))
		b.eventually(name+" is healthy and has kept its ID", func() string {
			return b.clusterIDProblem(name, "node1", sameIDs[name])
		})
	}
	east.wantPolicyFor(north) // the same ID
	north.wantPolicyFor(west) // the ID of a peer, in both directions
	b.waitPrinted("east/node1", "its own ID is 1", "peers", "north")
	b.waitPrinted("east/node1", "east/node1 → north/node1", "observe", "--last", "1000", "--cluster", "north")
	b.command("east/node1", "clustermesh", "troubleshoot", "north")
	return b, east, north
}

func TestMeshesWithTheSameIDsMerge(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	b, east, north := mergeSameIDs(t, testbed.Options{SameRanges: true}, shop)

	// The aliases outlast an agent, and apply to the address of a new WireGuard key.
	wantNoFailure([]mergingCluster{east, north}, func() {
		agent := testbed.Victim{Kind: "agent", Cluster: "north", Node: "node1"}
		b.kill(agent)
		b.start(agent)
		b.wantConnected("north", "east")
		b.rotate("north/node1")
	})

	// The merged mesh has one keyring.
	b.command("west/node1", "clustermesh", "keyring", "add")
	keys := b.gossipKeys("west")
	for _, step := range [][]string{{"use", keys[1]}, {"remove", keys[0]}} {
		b.eventually("keyring "+step[0]+" succeeds", func() string {
			if out, code := run(t, b.bed, "west/node1", "clustermesh", "keyring", step[0], step[1]); code != 0 {
				return out
			}
			return ""
		})
	}
	b.eventually("south has only the new gossip key", func() string {
		if got := b.gossipKeys("south"); !slices.Equal(got, keys[1:]) {
			return fmt.Sprint(got)
		}
		return ""
	})
	b.waitHealthy("east", "west", "north", "south")
}

// The CA holders merge the meshes, whose nodes have the same IPs.
func TestMergeThroughTransitAt250ms(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "nft", "haproxy")
	t.Parallel()
	mergeSameIDs(t, testbed.Options{
		SameRanges: true, SameNodeAddresses: true, NodeCredentials: true,
		Distance: testbed.Distance{RTT: 250 * time.Millisecond}, NAT: testbed.NATLoadBalancer,
		NATOf: map[string]testbed.NAT{"west": testbed.NATDialOut, "south": testbed.NATDialOut},
	}, shop)
}

// The L7 proxy sends its clients' identities from its node's pod-network IP, which
// contains the cluster ID if the cluster is routed by address.
func TestMergeWithL7(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	service := strings.Replace(shop, `global: "true"`, `global: "true", service.cilium.io/lb-l7: enabled`, 1)
	for name, o := range map[string]testbed.Options{
		"ipv6": {Underlay: testbed.UnderlayIPv6},
		"by-address": {
			Encryption: identity.EncryptInterCluster, Network: testbed.NetworkAzure,
			NetworkOf: map[string]testbed.Network{"west": testbed.NetworkCNI},
		},
	} {
		t.Run(name, func(t *testing.T) { mergeSameIDs(t, o, service) })
	}
}

// The pod-network IPs of nodes without a pod CIDR contain the cluster ID, so these nodes
// have the same ones. Their packets also carry the identity expected at the destination.
func TestRoutedByAddressWithTheSameID(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	b := vpcMesh(t, testbed.Options{
		Network: testbed.NetworkAzure, SameRanges: true, Nodes: 1, IDOf: map[string]identity.ClusterID{"west": 1},
	})
	east := b.server("east", "node1", "a")
	west := b.server("west", "node1", "a")
	b.wantConnected("east", "west") // probes use the pod-network IPs
	b.wantConnected("west", "east")
	b.talkByAlias(east, west)
	b.talkByAlias(west, east)
	b.waitServers(east, b.declare(shop, "west", "east")[0], false, "east/a", "west/a")
	b.waitHealthy("east", "west")
}
