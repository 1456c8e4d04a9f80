package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed"
)

// yearBed is two clusters that are managed only with Helm and manifests.
type yearBed struct {
	*kubeMesh
	east     *etcdBed
	releases map[string]*helm
	secret   string
	// traffic has the function that stops and checks each cluster's requests.
	traffic map[string]func(during string)
}

// A year of ordinary events causes no failed request, and needs no manual repair.
// East uses Helm 3, and west Helm 4.
func TestKubernetesYearWithHelm(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 3)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, SameRanges: true,
	})
	y := &yearBed{
		kubeMesh: &kubeMesh{kube: k}, east: &etcdBed{kube: k}, secret: rand.Text() + rand.Text(),
		releases: map[string]*helm{"east": k.helm(3, "east"), "west": k.helm(4, "west")},
		traffic:  map[string]func(string){},
	}
	t.Cleanup(func() {
		if t.Failed() {
			y.east.dump()
		}
	})
	east := y.releases["east"]
	west := y.releases["west"]

	t.Log("install with one member")
	for name, h := range y.releases {
		h.install(y.values(name, "v1", 1))
	}
	y.commitPeering("east", "west", "")
	y.commitPeering("west", "east", "")
	y.awaitPeerings()
	y.kubeMesh = k.mesh("year", 2, podDrain)
	y.awaitAllBackends()
	y.startTraffic("east")
	y.startTraffic("west")

	t.Log("grow to three members")
	y.east.addNode()
	y.east.addNode()
	east.upgrade(y.values("east", "v1", 3))
	nodes := []string{"node1", "node2", "node3"}
	y.east.awaitMembers(nodes...)

	for range nodes {
		t.Log("replace", nodes[0])
		nodes = append(nodes[1:], y.roll(nodes[0]))
		y.east.awaitMembers(nodes...)
	}
	y.awaitAllBackends()

	t.Log("three bad upgrades")
	before := k.installedState("east")
	for set, want := range map[string]string{
		"clusterName=east-prod": "clusterName: cannot change",
		"mode=chained":          "mode: cannot change",
		"etcd.members=5":        "5 members need one each",
	} {
		if out := east.rejects("upgrade", y.values("east", "v1", 3), "--set", set); !strings.Contains(out, want) {
			t.Errorf("the rejection of %s lacks %q:\n%s", set, want, out)
		}
	}
	if after := k.installedState("east"); after != before {
		t.Errorf("rejected upgrades changed\n%s\nto\n%s", before, after)
	}

	t.Log("rebuild west")
	y.traffic["west"]("east's changes")
	oldCA := k.kubectl("--context", "east", "get", "peering", "west", "-o", "jsonpath={.status.peerCA}")
	y.destroyWest()
	west.install(y.values("west", "v1", 1))
	y.commitPeering("west", "east", "")
	y.commitPeering("east", "west", oldCA)
	y.awaitPeerings()
	y.deploy("west")
	y.awaitAllBackends()
	y.startTraffic("west")

	t.Log("upgrade")
	east.upgrade(y.values("east", "v2", 3))
	west.upgrade(y.values("west", "v2", 1))
	for name := range y.releases {
		for _, workload := range []string{"daemonset/" + install.AgentName, "statefulset/" + install.StoreName} {
			k.kubectl("--context", name, "-n", install.DefaultNamespace, "rollout", "status", workload, inTime)
		}
		k.must("status", "--context", name, "--wait", "2m")
	}
	y.east.awaitMembers(nodes...)
	y.awaitAllBackends()
	for _, stop := range y.traffic {
		stop("the rebuild and the upgrade")
	}

	t.Log("uninstall")
	for name := range y.releases {
		k.auditedPermissions(name) // Nothing was denied. From here on, namespaces and roles go away.
		k.kubectl("--context", name, "delete", "namespace", y.namespace, inTime)
		k.kubectl("--context", name, "delete", "peerings", "--all")
	}
	for name, h := range y.releases {
		h.uninstall()
		k.eventually("the end of "+name+"'s pods", func() string {
			return k.kubectl("--context", name, "-n", h.namespace, "get", "all", "-o", "name")
		})
	}
	// Cluster DNS has no other network, so it keeps this one until another is installed.
	for _, node := range nodes {
		left := k.leftOn(node)
		if !slices.Contains(left, "conf/zz-causeway.conflist") || slices.Contains(left, "conf/05-causeway.conflist") {
			t.Errorf("another CNI plugin would not take over %s: %q", node, left)
		}
	}
}

func (y *yearBed) values(cluster, version string, members int) string {
	api := y.kubectl("--context", cluster, "get", "endpointslices", "kubernetes", "-o",
		"jsonpath={.endpoints[0].addresses[0]}")
	return fmt.Sprintf(`
clusterName: %s
image: registry.example.com/causeway/clustermesh:%s
podCIDRs: [10.1.0.0/16, "fd00:10:1::/48"]
apiServer: {host: %q}
etcd: {members: %d}
`, cluster, version, api, members)
}

// commitPeering applies a Peering with the addresses that the peer's nodes have now.
func (y *yearBed) commitPeering(cluster, peer, replaceCA string) {
	y.Helper()
	endpoints := y.kubectl("--context", peer, "get", "nodes", "-o", "jsonpath={.items[*].status.addresses[0].address}")
	if replaceCA != "" {
		replaceCA = fmt.Sprintf("replaceCA: %q", replaceCA)
	}
	y.apply(cluster, fmt.Sprintf(`
apiVersion: v1
kind: Secret
metadata: {name: peering, namespace: %s}
stringData: {sharedSecret: %q}
---
apiVersion: causeway.io/v1
kind: Peering
metadata: {name: %s}
spec:
  endpoints: [%s]
  secretRef: {name: peering}
  %s
`, install.DefaultNamespace, y.secret, peer, strings.ReplaceAll(endpoints, " ", ", "), replaceCA))
}

func (y *yearBed) awaitPeerings() {
	y.Helper()
	for name := range y.releases {
		y.eventually("the Peering of "+name, func() string {
			out := y.kubectl("--context", name, "get", "peerings", "-o", "wide", "--no-headers")
			if !slices.Contains(strings.Fields(out), "True") {
				return out
			}
			return ""
		})
	}
}

// deploy applies the application again, which brings back an evicted client.
func (y *yearBed) deploy(cluster string) {
	y.Helper()
	y.apply(cluster, strings.NewReplacer("NAMESPACE", y.namespace, "REPLICAS", "2", "DRAIN", fmt.Sprint(podDrain)).
		Replace(kubeShop))
	y.in(cluster, "rollout", "status", "deployment/shop", inTime)
	y.in(cluster, "wait", "--for=condition=Ready", "pod/client", inTime)
}

func (y *yearBed) awaitAllBackends() {
	y.Helper()
	all := slices.Concat(y.pods("east"), y.pods("west"))
	y.waitAnswers("east", all...)
	y.waitAnswers("west", all...)
}

func (y *yearBed) startTraffic(cluster string) {
	y.Helper()
	const rate = 10
	// Not by name: a drain evicts the test-bed's only DNS server.
	address := y.in(cluster, "get", "service", "shop", "-o", "jsonpath={.spec.clusterIP}")
	stop := y.send(cluster, "http://"+address+"/hostname", rate)
	began := time.Now()
	y.traffic[cluster] = func(during string) {
		y.Helper()
		lasted := time.Since(began)
		y.wantAllAnswered("from "+cluster+" during "+during, stop(), rate, lasted)
		y.in(cluster, "delete", "pod", "traffic", inTime)
	}
}

// roll replaces a node of east as a node pool upgrade does. East's client moves
// first, if it runs there.
func (y *yearBed) roll(node string) (replacement string) {
	y.Helper()
	if y.in("east", "get", "pod", "traffic", "-o", "jsonpath={.spec.nodeName}") == node {
		y.traffic["east"]("its time on " + node)
		y.kubectl("cordon", node)
		y.startTraffic("east")
	}
	ctx, cancel := context.WithTimeout(y.Context(), etcdWait)
	defer cancel()
	replacement, err := y.bed.Nodes().Roll(ctx, "east", node, testbed.NodeOptions{})
	if err != nil {
		y.Fatal(err)
	}
	y.deploy("east")
	return replacement
}

// destroyWest stops west's application, and then discards its node and all of
// Causeway's objects. West gets an empty node, and east is not told.
func (y *yearBed) destroyWest() {
	y.Helper()
	y.in("west", "delete", "deployment/shop", "pod/client", "--cascade=foreground", inTime)
	y.waitAnswers("east", y.pods("east")...)
	if err := y.bed.Nodes().Remove(y.Context(), "west", "node1"); err != nil {
		y.Fatal(err)
	}
	in := func(args ...string) { y.kubectl(append([]string{"--context", "west"}, args...)...) }
	y.releases["west"].uninstall("--no-hooks", "--wait=false")
	in("delete", "pods", "--all-namespaces", "--field-selector=spec.nodeName=node1", "--force")
	in("delete", "namespace", install.DefaultNamespace, inTime)
	in("delete", "persistentvolumes", "--all", inTime)
	in("delete", "customresourcedefinition", "peerings.causeway.io", inTime)
	if _, err := y.bed.Nodes().Add(y.Context(), "west", testbed.NodeOptions{}); err != nil {
		y.Fatal(err)
	}
}
