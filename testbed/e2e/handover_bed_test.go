package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
)

// handoverPolicies let client reach both shops. The shops reject stranger. They
// would accept confined, but it may not leave its cluster. The pods open and host
// have no policy.
const handoverPolicies = `
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: shop}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingress:
  - fromEndpoints:
    - matchExpressions:
      - {key: app, operator: In, values: [client, confined]}
      - {key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client}
spec:
  endpointSelector: {matchLabels: {app: client}}
  ingress: [{}]
  egress:
  - toEndpoints:
    - matchLabels: {app: shop, io.cilium.k8s.policy.cluster: east}
    - matchLabels: {app: shop, io.cilium.k8s.policy.cluster: west}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: confined}
spec:
  endpointSelector: {matchLabels: {app: confined}}
  egress: [{toEndpoints: [{matchLabels: {app: shop}}]}]
`

// handoverPeers maps each cluster to the other.
var handoverPeers = map[string]string{"east": "west", "west": "east"}

// handoverWorkloads puts the servers and one client on the last node. Each way to the shop has
// its own client, because Cilium by itself confuses one pod's connections that reach a backend
// at different addresses.
func handoverWorkloads(cluster, lastNode string) string {
	all := []string{handoverPolicies}
	pod := func(name, spec string) {
		app, _, _ := strings.Cut(name, "-")
		node := "node1"
		if name == "shop" || name == "open" || name == "client-ip" {
			node = lastNode
		}
		all = append(all, fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s, labels: {app: %s, home: %s}}\nspec: {nodeName: %s, %s}",
			name, app, cluster, node, spec))
	}
	service := func(name, spec string) {
		all = append(all, fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: %s, annotations: {service.cilium.io/global: 'true'}}\nspec: {%s}", name, spec))
	}
	for _, name := range []string{"shop", "open"} {
		pod(name, "containers: [{name: web, image: causeway/serve, args: [--name, "+cluster+"/"+name+"]}]")
	}
	for _, name := range []string{"client", "client-ip", "client-both", "stranger", "confined", "host"} {
		pod(name, fmt.Sprintf("hostNetwork: %t, containers: [{name: idle, image: agnhost}]", name == "host"))
	}
	const ports = "ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, protocol: UDP, port: 80, targetPort: 8080}]"
	service("shop", "selector: {app: shop}, "+ports)
	for home := range handoverPeers { // Each has a backend in only that cluster.
		service(home, "selector: {app: shop, home: "+home+"}, "+ports)
	}
	service("open", "type: NodePort, selector: {app: open}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]")
	return strings.Join(all, "\n---\n")
}

// handoverBed has two clusters in a real ClusterMesh.
type handoverBed struct {
	*kubeMesh
	handoverSetup
	sides []handoverSide
}

// handoverSetup describes the Cilium of both clusters.
type handoverSetup struct {
	network testbed.Network
	// native selects native routing, and mcs Cilium's MCS-API.
	native, mcs bool
	// twoNodes lists the clusters with a second node.
	twoNodes []string
}

// handoverSide has the HOST:PORT destinations of one cluster's clients.
type handoverSide struct {
	name, peer string
	// Services with backends in both clusters.
	shop, open, nodePort string
	// localService is global, but has no backend in the peer.
	localService string
	// Destinations in the peer.
	remoteService, remoteShop, remoteOpen string
	// formerImport is the IP that Cilium gave the import of the peer's shop.
	formerImport string
}

func newHandoverBed(t *testing.T, setup handoverSetup) *handoverBed {
	testenv.Tools(t, "clang-19", "iptables")
	o := testbed.Options{
		Nodes: 1, Bare: true, Network: setup.network, CiliumMesh: true, CiliumNative: setup.native, Timeout: 2 * kubernetesUpWait,
	}
	if setup.mcs {
		o.CiliumConfig = []string{"clustermesh-enable-mcs-api=true", "clustermesh-enable-endpoint-sync=true"}
	}
	b := &handoverBed{kubeMesh: &kubeMesh{kube: ownKubernetes(t, o), namespace: "shop"}, handoverSetup: setup}

	lastNode := map[string]string{"east": "node1", "west": "node1"}
	for _, c := range setup.twoNodes {
		var err error
		lastNode[c], err = b.bed.Nodes().Add(t.Context(), c, testbed.NodeOptions{})
		b.noError(err)
	}
	for c := range handoverPeers {
		b.in(c, "create", "namespace", b.namespace)
		b.in(c, "wait", "--for=create", "serviceaccount/default", inTime)
		if _, err := b.try(handoverWorkloads(c, lastNode[c]), "--context", c, "-n", b.namespace, "create", "-f", "-"); err != nil {
			t.Fatal(err)
		}
	}
	for c := range handoverPeers {
		b.in(c, "wait", "--for=condition=Ready", "pod", "--all", inTime)
	}
	for _, c := range mustState(t, b.bed).Clusters {
		peer := handoverPeers[c.Name]
		service := func(name string) string {
			return b.in(c.Name, "get", "service", name, "-o", "jsonpath={.spec.clusterIP}:80")
		}
		pod := func(name string) string { return b.in(peer, "get", "pod", name, "-o", "jsonpath={.status.podIP}:8080") }
		s := handoverSide{
			name: c.Name, peer: peer, shop: service("shop"), open: service("open"), nodePort: c.Nodes[0].Address.String() + ":30080",
			localService: service(c.Name), remoteService: service(peer), remoteShop: pod("shop"), remoteOpen: pod("open"),
		}
		b.sides = append(b.sides, s)
		for _, path := range [][2]string{
			{"client", s.remoteService}, {"client-both", s.shop}, {"client-ip", s.remoteShop},
			{"host", s.remoteOpen}, {outsideClient, s.nodePort},
			// The denied clients work where they are allowed.
			{"stranger", s.remoteOpen}, {"confined", s.localService},
		} {
			b.reaches(s.name, path[0], path[1], "")
		}
	}
	if setup.mcs {
		b.exportServices()
	}
	return b
}

// reaches waits for a response that contains a text.
func (b *handoverBed) reaches(cluster, client, address, text string) {
	b.Helper()
	b.eventually(fmt.Sprintf("a response from %s to %s/%s", address, cluster, client), func() string {
		out, err := b.command(cluster, client, "curl", "-fsS", "-m", "2", address).CombinedOutput()
		if err != nil || !strings.Contains(string(out), text) {
			return fmt.Sprintf("%v: %s", err, out)
		}
		return ""
	})
}

// outsideClient stands for the control plane's machine, which is not a node.
const outsideClient = "outside"

// command returns a command that runs in a pod, or on outsideClient.
func (b *handoverBed) command(cluster, client string, argv ...string) *exec.Cmd {
	if client == outsideClient {
		cmd := b.program("clustermesh", append([]string{"testbed", "exec", "--dir", b.bed.Dir(), cluster + "/kvstore", "--"}, argv...)...)
		// Linux shares CPU by session, and the test's has dozens of kubectl processes.
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		return cmd
	}
	return b.program("kubectl", append([]string{"--context", cluster, "-n", b.namespace, "exec", "-i", client, "--"}, argv...)...)
}

func (b *handoverBed) program(name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(b.Context(), filepath.Join(b.bed.BinDir(), name), args...)
	cmd.Env = append(host.Sharing(os.Environ()), "KUBECONFIG="+b.bed.Kubeconfig(), "HOME="+b.bed.Internals().Path("home"))
	return cmd
}

func (b *handoverBed) noError(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func migrateMesh(args ...string) []string {
	return append([]string{"migrate", "mesh", "--context", "east", "--context", "west"}, args...)
}

// interrupt kills "migrate mesh" as soon as it creates or changes an object in east.
func (b *handoverBed) interrupt(kind, name string, args ...string) {
	b.Helper()
	get := []string{"--context", "east", "-n", "causeway-system", "get", kind, "--field-selector=metadata.name=" + name, "-o", "name"}
	exists := b.kubectl(get...) != ""
	watch := b.program("kubectl", append(get, "--watch")...)
	pipe, err := watch.StdoutPipe()
	b.noError(err)
	b.noError(watch.Start())
	defer func() {
		_ = watch.Process.Kill()
		_ = watch.Wait()
	}()
	events := bufio.NewScanner(pipe)
	if exists {
		events.Scan()
	}
	var out strings.Builder
	cmd := b.program("clustermesh", migrateMesh(args...)...)
	cmd.Stdout = &out
	cmd.Stderr = &out
	b.noError(cmd.Start())
	go func() {
		if events.Scan() {
			_ = cmd.Process.Kill()
		}
	}()
	if err := cmd.Wait(); cmd.ProcessState.Exited() {
		b.Fatalf("migrate mesh %s exited before it could be killed: %v\n%s", args, err, &out)
	}
	b.Logf("killed migrate mesh %s after:\n%s", args, &out)
}

// eachNode visits the network namespace of each node of a cluster.
func (b *handoverBed) eachNode(cluster string, visit func(*netlink.Handle) error) {
	b.Helper()
	c, err := clusterOf(mustState(b.T, b.bed), cluster)
	b.noError(err)
	for _, n := range c.Nodes {
		b.noError(host.WithHandle(b.bed.Internals().NodeNS(cluster, n.Name), visit))
	}
}

const viaClusterMesh, viaCauseway = "ClusterMesh", "Causeway"

// carrier returns the mesh that carries a new connection, by the counter of a tunnel
// during a download that dwarfs all other traffic. With native routing, Cilium has none.
func (b *handoverBed) carrier(cluster, client, address string) string {
	b.Helper()
	const size = 8 << 20
	tunnel := "cilium_vxlan"
	inside := viaClusterMesh
	outside := viaCauseway
	if b.native {
		tunnel = "cni-causeway"
		inside = viaCauseway
		outside = viaClusterMesh
	}

	received := func() (n uint64) {
		b.eachNode(cluster, func(h *netlink.Handle) error {
			link, err := h.LinkByName(tunnel)
			if err == nil {
				n += link.Attrs().Statistics.RxBytes
			} else if b.native && errors.As(err, new(netlink.LinkNotFoundError)) {
				return nil // Causeway is not installed yet.
			}
			return err
		})
		return n
	}
	before := received()
	url := fmt.Sprintf("http://%s/bytes/%d", address, size)
	if out, err := b.command(cluster, client, "curl", "-fsS", "-m", "30", "-o", "/dev/null", url).CombinedOutput(); err != nil {
		return fmt.Sprintf("neither mesh (%s)", out)
	}
	if received()-before >= size {
		return inside
	}
	return outside
}

// disableClusterMesh deletes what "cilium clustermesh disable" does, and waits
// until Cilium has removed its routes to the peers.
func (b *handoverBed) disableClusterMesh() {
	b.Helper()
	for _, s := range b.sides {
		if !b.ciliumRoutesToPeer(s) {
			b.Errorf("Cilium in %s has no route to %s before ClusterMesh is disabled", s.name, s.peer)
		}
	}
	for _, s := range b.sides {
		b.kubectl("--context", s.name, "delete", "-f", b.bed.Internals().Path(s.name, "kubernetes", "cilium-mesh.yaml"))
	}
	for _, s := range b.sides {
		b.eventually("the end of ClusterMesh in "+s.name, func() string {
			if b.ciliumRoutesToPeer(s) {
				return "Cilium still has a route to " + s.peer
			}
			return ""
		})
	}
}

func (b *handoverBed) ciliumRoutesToPeer(s handoverSide) (found bool) {
	ip, _, _ := strings.Cut(s.remoteShop, ":")
	b.eachNode(s.name, func(h *netlink.Handle) error {
		routes, err := h.RouteList(nil, netlink.FAMILY_V4)
		found = found || slices.ContainsFunc(routes, func(r netlink.Route) bool {
			// Cilium marks its routes as the kernel's. So does Causeway, but with a metric.
			return r.Protocol == syscall.RTPROT_KERNEL && r.Priority == 0 && r.Dst.Contains(addr(ip).AsSlice())
		})
		return err
	})
	return found
}
