package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
)

func TestKubernetesCilium(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	testAlongsideCilium(t, testbed.NetworkCilium)
}

func TestKubernetesCiliumReplacingKubeProxy(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	testAlongsideCilium(t, testbed.NetworkCiliumKPR)
}

// ciliumServices are Services with the shop's pods as backends.
const ciliumServices = `
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: own}}
---
apiVersion: v1
kind: Service
metadata:
  name: mirrored
  annotations: {service.cilium.io/global: "true", service.cilium.io/global-sync-endpoint-slices: "true"}
spec: {type: NodePort, selector: {app: shop}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata:
  name: l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}
`

// ciliumMesh has a real Cilium in west. East uses the reference plugins.
type ciliumMesh struct {
	*kubeMesh
	east, west []string // the servers
	// replacesKubeProxy is true if Cilium translates Services at the socket.
	replacesKubeProxy bool
}

// newCiliumMesh starts the clusters and their workloads, without Causeway.
func newCiliumMesh(t *testing.T, network testbed.Network, o testbed.Options) *ciliumMesh {
	testenv.Tools(t, "clang-19", "iptables", "perl")
	o.Clusters = []string{"east", "west"}
	o.Bare = true
	o.Network, o.NetworkOf = testbed.NetworkChained, map[string]testbed.Network{"west": network}
	k := ownKubernetes(t, o)
	// Unlike k.mesh, this deletes nothing afterwards, when east is down.
	m := &ciliumMesh{kubeMesh: &kubeMesh{kube: k, namespace: "shop"}, replacesKubeProxy: network == testbed.NetworkCiliumKPR}
	for _, c := range []string{"east", "west"} {
		m.create(c, strings.NewReplacer("NAMESPACE", m.namespace, "REPLICAS", "1", "DRAIN", "1").Replace(kubeShop)+"---"+ciliumServices)
	}
	for _, c := range []string{"east", "west"} {
		m.in(c, "rollout", "status", "deployment/shop", inTime)
		m.in(c, "wait", "--for=condition=Ready", "pod/client", inTime)
	}
	m.east, m.west = m.pods("east"), m.pods("west")
	return m
}

// part runs a check as a subtest.
func (m *ciliumMesh) part(name string, check func(*ciliumMesh)) bool {
	return m.Run(name, func(t *testing.T) {
		sub := *m
		sub.kubeMesh = &kubeMesh{kube: &kube{T: t, bed: m.bed}, namespace: m.namespace}
		check(&sub)
	})
}

// testAlongsideCilium installs Causeway in a running cluster, uses it, restarts
// both and uninstalls it.
func testAlongsideCilium(t *testing.T, network testbed.Network) {
	m := newCiliumMesh(t, network, testbed.Options{Nodes: 2})
	k := m.kube
	part := m.part
	m.waitAnswers("west", m.west...)
	before := m.ciliumState()
	const rate = 10
	stop := m.send("west", "http://own/hostname", rate)

	part("rejections", (*ciliumMesh).checkRejections)
	if !part("install", (*ciliumMesh).install) {
		return
	}
	part("connectivity test", func(m *ciliumMesh) { m.must("connectivity", "test", "--context", "east", "--context", "west") })
	part("services", (*ciliumMesh).checkServices)
	part("L7", (*ciliumMesh).checkL7)
	part("new pod", (*ciliumMesh).checkNewPod)
	part("policies", (*ciliumMesh).checkPolicies)
	part("server", (*ciliumMesh).startServer)
	part("peers at ports", (*ciliumMesh).checkPeersAtPorts)
	part("Envoy ports", (*ciliumMesh).checkEnvoyPorts)
	part("reply sources", (*ciliumMesh).checkReplySources)
	part("without agents", (*ciliumMesh).checkWithoutAgents)
	part("restarts", (*ciliumMesh).checkRestarts)
	if now := m.ciliumState(); now != before {
		t.Errorf("Causeway changed Cilium's state from\n%s\nto\n%s", before, now)
	}
	part("failover", (*ciliumMesh).checkFailover)

	k.must("uninstall", "--context", "west", "--yes", "--purge")
	m.waitAnswers("west", m.west...)
	m.wantAllAnswered("the cluster's own traffic", stop(), rate, 0)
	if now := m.ciliumState(); now != before {
		t.Errorf("uninstalling changed Cilium's state from\n%s\nto\n%s", before, now)
	}
	for _, node := range []string{"node1", "node2"} {
		links, err := linksOf(k.bed, "west", node)
		if err != nil || slices.ContainsFunc(links, func(name string) bool { return strings.Contains(name, "causeway") }) {
			t.Errorf("west/%s has the interfaces %q, error: %v", node, links, err)
		}
	}
}

func (m *ciliumMesh) create(cluster, manifest string) {
	m.Helper()
	if _, err := m.try(manifest, "--context", cluster, "-n", m.namespace, "apply", "-f", "-"); err != nil {
		m.Fatal(err)
	}
}

func (m *ciliumMesh) system(args ...string) string {
	m.Helper()
	return m.kubectl(append([]string{"--context", "west", "-n", "kube-system"}, args...)...)
}

// ciliumState describes what Causeway must not change: Cilium's CRDs, the CNI
// configuration directories, the interfaces that Cilium attaches to, and its MTU.
func (m *ciliumMesh) ciliumState() string {
	m.Helper()
	var state []string
	for line := range strings.Lines(m.system("get", "crd", "-o", `jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.generation}{"\n"}{end}`)) {
		if strings.Contains(line, ".cilium.io ") {
			state = append(state, strings.TrimSpace(line))
		}
	}
	for _, node := range []string{"node1", "node2"} {
		files, _ := filepath.Glob(m.bed.Internals().Path("west", node, "cni", "conf", "*"))
		devices, _ := filepath.Glob(filepath.Join(m.bed.PinDir("west", node), "cilium", "devices", "*"))
		state = append(state, devices...)
		err := host.WithHandle(m.bed.Internals().NodeNS("west", node), func(h *netlink.Handle) error {
			link, err := h.LinkByName("cilium_host")
			if err == nil {
				state = append(state, fmt.Sprint(files, " MTU ", link.Attrs().MTU))
			}
			return err
		})
		if err != nil || len(files) == 0 {
			m.Fatalf("west/%s has the CNI configurations %q, error: %v", node, files, err)
		}
	}
	return strings.Join(state, "\n")
}

func (m *ciliumMesh) checkRejections() {
	m.system("create", "service", "clusterip", "clustermesh-apiserver", "--tcp=2379")
	defer m.system("delete", "service", "clustermesh-apiserver")
	if _, err := m.clustermesh("install", "--context", "west", "--mode", "chained"); err == nil || !strings.Contains(err.Error(), "cilium clustermesh disable") {
		m.Errorf("with Cilium's ClusterMesh, install returned %v", err)
	}
	if got := m.system("get", "namespace", "causeway-system", "--ignore-not-found", "-o", "name"); got != "" {
		m.Errorf("the rejected installation created %s", got)
	}
}

func (m *ciliumMesh) install() {
	var both errgroup.Group
	for _, c := range []string{"east", "west"} {
		both.Go(func() error {
			out, err := m.clustermesh("install", "--context", c, "--mode", "chained")
			if err == nil && strings.Contains(out, "bypasses Cilium") != (c == "west") {
				m.Errorf("only west should warn about Cilium's policies, but %s printed:\n%s", c, out)
			}
			return err
		})
	}
	if err := both.Wait(); err != nil {
		m.Fatal(err)
	}
	m.must("connect", "--context", "east", "--to", "west")
}

// waitAt waits until exactly these servers answer all of a client's requests.
func (m *ciliumMesh) waitAt(cluster, url string, servers ...[]string) {
	m.Helper()
	const requests = 30
	want := slices.Concat(servers...)
	m.eventually("responses from "+url+" in "+cluster, func() string {
		by := m.answersAt(cluster, url, requests)
		total := 0
		for _, name := range want {
			total += by[name]
		}
		if total != requests || len(by) != len(want) {
			return fmt.Sprintf("%v, want all from %q", by, want)
		}
		return ""
	})
}

// remoteURL returns the URL at which a cluster reaches the other one's server.
func (m *ciliumMesh) remoteURL(cluster string) (url string) {
	m.Helper()
	m.eventually("the mirrored EndpointSlice in "+cluster, func() string {
		ip := m.in(cluster, "get", "endpointslice", "-l", "kubernetes.io/service-name=mirrored,multicluster.kubernetes.io/source-cluster", "-o", "jsonpath={.items[*].endpoints[0].addresses[0]}")
		url = "http://" + net.JoinHostPort(ip, "8080")
		if ip == "" {
			return "there is none"
		}
		return ""
	})
	return url
}

func (m *ciliumMesh) checkServices() {
	for _, c := range []string{"east", "west"} {
		m.waitAt(c, "http://shop/hostname", m.east, m.west)
		m.waitAt(c, "http://own.shop.svc.clusterset.local/hostname", m.east, m.west)
	}
	m.waitAt("west", m.remoteURL("west")+"/hostname", m.east)
	m.waitAt("east", m.remoteURL("east")+"/hostname", m.west)
	m.waitAt("west", "http://own/hostname", m.west)
	// Causeway reaches east's pods. Cilium must not choose them, because those requests would fail.
	const nodePort = "http://172.29.2.11:30080/hostname"
	own := m.in("west", "get", "pod", "client", "-o", "jsonpath={.status.hostIP}")
	for _, node := range []string{"172.29.2.11", "172.29.2.12"} {
		if url := "http://" + node + ":30080/hostname"; m.replacesKubeProxy && node != own {
			m.waitAt("west", url, m.west) // The connection never gets to that node's port.
		} else {
			m.waitAt("west", url, m.east, m.west)
		}
	}
	if out, _ := run(m.T, m.bed, "east/node1", "curl", "-sS", "--max-time", "5", "-H", "Connection: close", nodePort+"?[1-40]"); strings.Count(out, "shop-") != 40 ||
		!strings.Contains(out, m.west[0]) || !strings.Contains(out, m.east[0]) {
		m.Errorf("40 requests to the node port from outside got %q", out)
	}
	m.waitForHostProcesses()
}

// waitForHostProcesses waits until those of west reach east through a global Service. The
// first attempt on a node creates a top-level cgroup, which the agent has yet to notice.
func (m *ciliumMesh) waitForHostProcesses() {
	global := "http://" + m.clusterIP("shop") + "/hostname?[1-30]"
	for _, node := range []string{"west/node1", "west/node2"} {
		m.eventually("30 requests of a process of "+node+" to the global Service", func() string {
			out, _ := run(m.T, m.bed, node, "curl", "-sS", "--max-time", "5", "-H", "Connection: close", global)
			if !strings.Contains(out, m.east[0]) || strings.Count(out, "shop-") != 30 {
				return "the responses are " + out
			}
			return ""
		})
	}
}

// Only a proxy can spread one connection's requests over both clusters. Cilium's
// policies must not block it, and must still hold.
func (m *ciliumMesh) checkL7() {
	spreads := func(what string, want ...string) {
		m.Helper()
		slices.Sort(want)
		m.eventually(what, func() string {
			got := strings.Fields(m.in("west", "exec", "client", "--", "sh", "-c", `curl -sS --max-time 3 --fail-early -w '\n' 'http://l7/hostname?[1-30]'; true`))
			slices.Sort(got)
			if len(got) != 30 || !slices.Equal(slices.Compact(got), want) {
				return fmt.Sprintf("%q, want %q", got, want)
			}
			return ""
		})
	}
	spreads("without policies", m.east[0], m.west[0])
	m.in("west", "label", "pod", "client", "app=client")
	m.create("west", ciliumAbout("client", `ingress: [{}], egress: [{toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system}},
  {matchLabels: {app: shop, io.cilium.k8s.policy.cluster: east}}]}]`))
	defer m.in("west", "delete", "cnp", "client")
	m.gets("west", "http://own/hostname", "000") // Cilium enforces it by now.
	spreads("with a policy that allows only east", m.east[0])
}

// A pod starts before the agent finds it. Its first connection must wait, and
// must not leave with the node's address, also from an init container.
func (m *ciliumMesh) checkNewPod() {
	url := m.remoteURL("west") + "/clientip"
	m.create("west", fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: eager}, spec: {restartPolicy: Never,
  initContainers: [{name: first, image: curl, args: [curl, -sS, --max-time, "30", -w, ' %%{time_total}', %q]}],
  containers: [{name: idle, image: agnhost}]}}`, url))
	m.in("west", "wait", "--for=condition=Ready", "pod/eager", inTime)
	first := m.in("west", "logs", "eager", "-c", "first")
	later := m.in("west", "exec", "eager", "-c", "idle", "--", "curl", "-sS", "--max-time", "5", url)
	m.Logf("the first request's source and duration: %s", first)
	if ip, _, _ := strings.Cut(later, ":"); !strings.HasPrefix(first, ip+":") {
		m.Errorf("the pod's first connection came from %s, and a later one from %s", first, later)
	}
	m.in("west", "delete", "pod", "eager", "--grace-period=1", "--wait=false")
}

func (m *ciliumMesh) checkPolicies() {
	fromEast := m.remoteURL("east") + "/hostname"
	inside := "http://" + m.in("west", "get", "pod", m.west[0], "-o", "jsonpath={.status.podIP}") + ":8080/hostname"
	// The rule for the pod "traffic" keeps the background requests going.
	allow := func(peer string) {
		m.create("west", ciliumAbout("shop", "ingress: [{fromEndpoints: [{matchLabels: {role: traffic}}, {matchLabels: {"+peer+"}}]}]"))
	}
	m.in("west", "label", "pod", "traffic", "role=traffic")
	m.says("west", "role=traffic", "get", "ciliumendpoint", "traffic", "-o", "jsonpath={.status.identity.labels}")
	allow("role: none")
	m.gets("east", fromEast, "000")
	m.gets("west", inside, "000")
	allow("io.cilium.k8s.policy.cluster: east")
	m.gets("east", fromEast, "200")
	m.gets("west", inside, "000")

	m.create("west", ciliumAbout("shop", `ingress: [{fromEndpoints: [{matchLabels: {role: traffic}}]},
  {fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: east}}], toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{path: /hostname}]}}]}]`))
	m.gets("east", strings.TrimSuffix(fromEast, "hostname"), "403")
	m.gets("east", fromEast, "200")
	allow("role: none") // Without Envoy, Cilium rejects HTTP rules.

	const conditions = `jsonpath={range .status.conditions[*]}[{.type}={.status}]{end}`
	m.says("west", "[Valid=True]", "get", "cnp", "shop", "-o", conditions)
	m.says("west", "[causeway.io/Valid=True]", "get", "cnp", "shop", "-o", conditions)
	m.in("west", "delete", "cnp", "shop")
	m.gets("west", inside, "200")
}

// checkRestarts restarts Cilium, and then Causeway without its socket programs, as
// after a reboot. TestChildCgroupsRunBeforeTheRoot covers the other attach order.
func (m *ciliumMesh) checkRestarts() {
	restart := func(namespace, daemonSet string) {
		m.kubectl("--context", "west", "-n", namespace, "rollout", "restart", daemonSet)
		m.kubectl("--context", "west", "-n", namespace, "rollout", "status", daemonSet, "--timeout=5m")
		m.waitAt("west", "http://shop/hostname", m.east, m.west)
		m.waitAt("east", "http://shop/hostname", m.east, m.west)
	}
	restart("kube-system", "daemonset/cilium")
	for _, node := range []string{"node1", "node2"} {
		pins, _ := filepath.Glob(filepath.Join(m.bed.PinDir("west", node), "causeway", "links", "cgroup-*"))
		if len(pins) == 0 {
			m.Fatalf("west/%s has no links to child cgroups", node)
		}
		for _, pin := range pins {
			if err := os.Remove(pin); err != nil {
				m.Fatal(err)
			}
		}
	}
	if m.replacesKubeProxy {
		m.waitAt("west", "http://shop/hostname", m.west)
	} else { // The cluster IP is still in the packets, where Causeway translates it too.
		m.waitAt("west", "http://shop/hostname", m.east, m.west)
	}
	restart("causeway-system", "daemonset/causeway-agent")
}

func (m *ciliumMesh) checkFailover() {
	if err := m.bed.Kill(m.Context(), testbed.Victim{Kind: "cluster", Cluster: "east"}); err != nil {
		m.Fatal(err)
	}
	began := time.Now()
	m.waitAt("west", "http://shop/hostname", m.west)
	m.Logf("west used only its own backends after at most %v", time.Since(began).Round(time.Second))
}
