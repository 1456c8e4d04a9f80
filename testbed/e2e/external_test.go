package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func (e externalBed) faults() *mesh { return &mesh{T: e.T, bed: e.bed} }

// cutOff makes the server drop a node's packets until the end of the step.
func (e externalBed) cutOff(node string) {
	e.onServer(fmt.Sprintf("nft table ip %s { chain input { type filter hook input priority 0; ip saddr %s ip daddr %s drop; }; }",
		node, e.nodeIP("east", node), e.server.ip))
	e.Cleanup(func() { e.onServer("nft delete table ip " + node) })
}

func TestExternalBackend(t *testing.T) {
	testenv.Default(t)
	testenv.Bed(t)
	parallel(t)
	e := withDatabase(newMatrixBed(t, "cni"))
	e.step("traffic", externalBed.checkTraffic)
	e.step("a shorter list of CIDRs ends only peers' connections", func(e externalBed) {
		request := e.hold(e.frontend("west", "external"))
		for _, node := range []string{"node1", "node2"} {
			e.faults().configure(identity.NodeName{Cluster: "east", Node: node}, func(c *agent.Config) {
				c.Cluster.ExternalBackendCIDRs = nil
			})
		}
		e.awaitForwarders("external", 0)
		e.awaitReason("external", "add it to cluster.externalBackendCIDRs")
		e.must(e.reaches(e.client, e.frontend("east", "external"), e.server))
		if request() == nil {
			e.Error("the open connection still works")
		}
	})
}

func TestExternalBackendFaults(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Bed(t)
	parallel(t)
	mode := matrixModes["calico"]
	mode.AliasPodIPs = true
	e := withDatabase(newMatrixVariant(t, "calico", mode))
	e.step("traffic", externalBed.checkTraffic)
	service := e.frontend("west", "external")
	e.step("policy", func(e externalBed) {
		e.enforce("east", `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed},
  spec: {podSelector: {matchLabels: {causeway.io/external-backend: external}}, policyTypes: [Ingress]}}`)
		e.await("the policy denies west", func() error { return e.blocked(e.peer, service) })
		e.awaitServer(e.frontend("west", "external-l7"))
	})
	e.step("scope", func(e externalBed) {
		e.awaitServer(service)
		forwarder := e.awaitForwarders("external", 2)[0]
		e.setScope("other", "all")
		defer e.setScope("all", "all")
		e.awaitForwarders("external", 0)
		e.await("the forwarder is hidden", func() error { return e.closed(forwarder.Address, backendPort) })
	})
	e.step("a second Service for the same server", func(e externalBed) {
		e.awaitServer(e.offer("later", "", endpointAt(e.server.ip), backendPort))
	})
	e.step("an agent restarts, and a node joins", func(e externalBed) {
		e.awaitServer(service)
		victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: e.awaitForwarders("external", 2)[0].Node}
		request := e.hold(service)
		e.faults().kill(victim)
		e.must(errors.Join(request(), e.reaches(e.peer, service, e.server)))
		e.faults().start(victim)
		program{T: e.T, path: e.bed.Internals().Binary(), dir: e.bed.Dir()}.run("testbed", "add", "node", "east")
		// Peers learn of a node only through etcd, which the next step kills.
		e.faults().waitPrinted("west/"+e.peer.node, "node3", "node", "list")
		e.awaitForwarders("external", 2)
		e.must(request())
	})
	e.step("without etcd, only the new node reaches the server", func(e externalBed) {
		e.faults().kill(testbed.Victim{Kind: "kvstore", Cluster: "east"})
		both := e.awaitForwarders("external", 2)
		for _, f := range both {
			e.cutOff(f.Node)
			began := time.Now()
			e.awaitServer(service)
			e.Logf("served %v after cutting off %s", time.Since(began), f.Node)
		}
		if last := e.awaitForwarders("external", 1)[0]; last.Node != "node3" {
			e.Errorf("%s forwards", last.Node)
		}
		e.awaitServer(service)
	})
}

// processPlatform is Kubernetes with the test-bed's own agents, which are not pods.
type processPlatform struct{ kubePlatform }

func (p processPlatform) cli(ctx context.Context, cluster string, args []string) (string, error) {
	return plainPlatform{bed: p.bed}.cli(ctx, cluster, args)
}

// East is in a VPC that has a VM without an agent. West only dials out.
func TestKubernetesExternalBackendOnAWS(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "curl", "nft", "iptables", "haproxy")
	parallel(t)
	k := ownKubernetes(t, westDialsEast(testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 2, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkAWS},
		ExternalCIDR: netip.MustParsePrefix("172.29.1.0/24"),
	}))
	client := func(cluster string) *matrixPod {
		return &matrixPod{
			cluster: cluster, node: "node1", name: "client", app: "client",
			command: []string{"clustermesh", "testbed", "serve", "--name", "client"},
		}
	}
	m := &matrixBed{T: t, bed: k.bed, platform: processPlatform{kubePlatform{k}}, client: client("east")}
	vm := &matrixPod{name: "east/vm", ip: mustState(t, k.bed).Clusters[0].VM, netns: k.bed.Internals().NodeNS("east", "vm")}
	e := externalBed{m, vm, client("west")}
	e.start(e.client, e.peer)

	e.step("traffic", func(e externalBed) {
		e.checkTraffic()
		e.must(e.closed(vm.ip, backendPort)) // West has no path of its own.
	})
	e.step("a headless export with Endpoints", func(e externalBed) {
		e.apply("east", `{apiVersion: v1, kind: Service, metadata: {name: legacy}, spec: {clusterIP: None, ports: [{port: 8080}]}}`,
			`{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: legacy}}`,
			fmt.Sprintf(`{apiVersion: v1, kind: Endpoints, metadata: {name: legacy},
  subsets: [{addresses: [{ip: %s, hostname: primary}], ports: [{port: 8080}]}]}`, vm.ip))
		e.await("the VM by name", func() error {
			_, err := e.exec(e.peer, "curl", "-fsS", "-m", "5", "http://primary.east.legacy.default.svc.clusterset.local:8080/")
			return err
		})
	})
	e.step("host-network pod", externalBed.checkHostPod)
	e.step("a pod and a secondary ENI in the allowed CIDR", func(e externalBed) {
		e.offer("relay", "", endpointAt(e.client.ip), backendPort)
		e.awaitReason("relay", "it belongs to a pod of this cluster")
		e.awaitForwarders("relay", 0)
		e.offer("eni", "", endpointAt(addr("172.29.1.52")), backendPort)
		e.awaitReason("eni", "it belongs to node node2")
	})
	service := e.frontend("west", "external")
	e.step("one node cannot reach the VM", func(e externalBed) {
		e.cutOff(e.awaitForwarders("external", 2)[0].Node)
		e.awaitForwarders("external", 1)
		e.awaitServer(service)
	})
	e.step("the forwarding node dies", func(e externalBed) {
		e.faults().kill(testbed.Victim{Kind: "node", Cluster: "east", Node: e.awaitForwarders("external", 2)[0].Node})
		began := time.Now()
		e.awaitServer(service)
		e.Logf("served after %v", time.Since(began))
		e.listen(vm.netns, closedPort)
		e.must(e.closed(e.awaitForwarders("external", 1)[0].Address, closedPort))
	})
}

func (e externalBed) checkHostPod() {
	e.apply("east", `{apiVersion: v1, kind: Pod, metadata: {name: host, labels: {app: host}}, spec: {nodeName: node2,
  hostNetwork: true, containers: [{name: app, image: debian, command: [clustermesh, testbed, serve, --name, host],
  ports: [{containerPort: 8080}]}]}}`)
	e.service("host", "app: host", "")
	service := e.frontend("west", "host")
	e.await("the pod responds to west", func() error { return e.reaches(e.peer, service, &matrixPod{name: "host"}) })

	// A manual slice names the same pod, with another port of its node.
	e.listen(e.bed.Internals().NodeNS("east", "node2"), closedPort)
	e.offer("other-port", "", endpointAt(e.nodeIP("east", "node2"))+
		", nodeName: node2, targetRef: {kind: Pod, namespace: default, name: host}", closedPort)
	e.awaitReason("other-port", "as a containerPort")
	e.awaitForwarders("other-port", 0)
	e.must(e.closed(e.awaitForwarders("host", 1)[0].Address, closedPort))
}

// Installed agents borrow the forwarders' IPs from host-local.
func TestKubernetesExternalBackendChained(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Bed(t)
	parallel(t)
	e := withDatabase(newMatrixBed(t, "chained"))
	e.step("traffic", externalBed.checkTraffic)
	service := e.frontend("west", "external")
	e.step("host-local reaches a forwarder's IP", func(e externalBed) {
		forwarder := e.awaitForwarders("external", 2)[0]
		request := e.hold(service)
		e.must(filepath.WalkDir(filepath.Join(e.bed.Dir(), "east", forwarder.Node, "cni"), func(path string, _ fs.DirEntry, _ error) error {
			if filepath.Base(path) != "last_reserved_ip.0" {
				return nil
			}
			return os.WriteFile(path, []byte(forwarder.Address.Prev().String()), 0o600)
		}))
		pod := &matrixPod{cluster: "east", node: forwarder.Node, name: "late", app: "late", command: e.client.command}
		e.start(pod)
		if pod.ip == forwarder.Address {
			e.Errorf("the pod has the forwarder's IP %s", pod.ip)
		}
		events := e.platform.(kubePlatform).kubectl("--context", "east", "get", "events", "--field-selector", "involvedObject.name=late")
		if !strings.Contains(events, "the IP of a forwarder") {
			e.Errorf("the pod's first sandbox was not rejected:\n%s", events)
		}
		e.must(request())
	})
	e.step("upgrade allows the nodes instead of the database", func(e externalBed) {
		request := e.hold(service)
		_, err := e.cli("east", "upgrade", "--external-backend-cidrs", "172.29.1.8/29")
		e.must(err)
		e.awaitForwarders("external", 0)
		e.awaitReason("external", "--external-backend-cidrs")
		if request() == nil {
			e.Error("the open connection still works")
		}
		e.checkHostPod()
	})
}
