package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/testbed"
)

// rollbackPolicy lets only the namespace's pods and the gateway reach shop, and
// only at /hostname.
const rollbackPolicy = `
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: shop, namespace: rolling}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingress:
  - fromEntities: [ingress]
  - fromEndpoints: [{matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}]
    toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{path: "/hostname.*"}]}}]
`

const rollbackGateway = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: shop, namespace: rolling}
spec:
  gatewayClassName: causeway
  addresses: [{value: 198.19.1.10}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop, namespace: rolling}
spec:
  parentRefs: [{name: shop}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`

const unusedRoutePolicy = `
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: office, namespace: rolling}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: admin}]
  sourceRanges: {allow: [192.0.2.0/24]}
`

// wantLosses runs a rollback that must be rejected.
func (k *kube) wantLosses(cluster string, lines ...string) {
	k.Helper()
	out, err := k.clustermesh("rollback", "--context", cluster)
	k.Logf("rollback:\n%s", out)
	for _, want := range append(lines, "nothing was changed") {
		if err == nil || !strings.Contains(out, want) {
			k.Fatalf("the rollback is not rejected with %q", want)
		}
	}
}

func (k *kube) wantImage(cluster, image string) {
	k.Helper()
	got := strings.Fields(k.kubectl("--context", cluster, "-n", install.DefaultNamespace, "get",
		"daemonsets,statefulsets,deployments", "-o", "jsonpath={..containers[*].image}"))
	if !slices.Equal(slices.Compact(got), []string{image}) {
		k.Fatalf("%s runs %v, want %s", cluster, got, image)
	}
}

// rollingMesh is a mesh that the previous release has installed, with a gateway, policies, workload
// identity and a transit peer.
type rollingMesh struct {
	*kubeMesh
	program string // the previous release
	spiffe  spiffePair
}

const rollingImage = "registry.example.com/causeway/clustermesh:"

func (m *rollingMesh) old(args ...string) (string, error) {
	cmd := exec.CommandContext(m.Context(), m.program, args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+m.bed.Kubeconfig())
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (m *rollingMesh) mustOld(args ...string) {
	m.Helper()
	if out, err := m.old(args...); err != nil {
		m.Fatalf("clustermesh %s of the previous release: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func newRollingMesh(t *testing.T) *rollingMesh {
	m := &rollingMesh{program: releasedProgram(t, latestRelease)}
	k := ownKubernetes(t, westDialsEast(testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 2, Bare: true, Network: testbed.NetworkCNI,
	}))
	m.kubeMesh = &kubeMesh{kube: k}
	k.offerImage("clustermesh:released", m.program)
	installSPIFFEApp(t, k.bed)
	k.inBoth(func(cluster string) (string, error) {
		args := []string{"install", "--context", cluster, "--etcd-members", "1", "--workload-identity"}
		if cluster == "east" {
			args = append(args, "--transit", "loadbalancer", "--transit-service-port", "443",
				"--gateway", "--address-pool", "198.19.1.8/29")
		}
		return m.old(append(args, "--image", rollingImage+"released")...)
	})
	address := k.provision("east")
	k.eventually("east's tokens have the address", func() string {
		if out, _ := m.old("token", "create", "--context", "east", "--ttl", "10s", "-o", "json"); !strings.Contains(out, address) {
			return "they do not"
		}
		return ""
	})
	m.mustOld("connect", "--context", "west", "--to", "east")
	m.kubeMesh = k.mesh("rolling", 2, podDrain)
	m.apply("east", rollbackGateway)
	app := func(cluster string) spiffeApp {
		m.apply(cluster, rollbackPolicy)
		if _, err := k.try(spiffePod, "--context", cluster, "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
		k.kubectl("--context", cluster, "wait", "--for=condition=Ready", "pod/app", inTime)
		at := strings.Fields(k.kubectl("--context", cluster, "get", "pod/app", "-o", "jsonpath={.status.podIP} {.spec.nodeName}"))
		domain := cluster + ".causeway"
		return spiffeApp{
			cluster, domain, "spiffe://" + domain + "/ns/default/sa/web", addr(at[0]), k.bed.Internals().NodeNS(cluster, at[1]),
		}
	}
	m.spiffe = spiffePair{T: t, bed: k.bed, eventually: k.eventually, east: app("east"), west: app("west")}
	return m
}

// wantWorking returns the workload CA.
func (m *rollingMesh) wantWorking() string {
	m.Helper()
	for _, cluster := range []string{"east", "west"} {
		m.must("status", "--context", cluster, "--wait", "2m")
		m.waitAnswers(cluster, slices.Concat(m.pods("east"), m.pods("west"))...)
	}
	for url, want := range map[string]string{"http://198.19.1.10/hostname": "200", "http://shop/echo": "403"} {
		m.eventually(url+" responds with "+want, func() string {
			got, err := m.try("", "--context", "east", "-n", m.namespace, "exec", "client", "--",
				"curl", "-s", "--max-time", "5", "-o", "/dev/null", "-w", "%{http_code}", url)
			if got != want {
				return fmt.Sprint(got, " ", err)
			}
			return ""
		})
	}
	return m.spiffe.waitMTLS()
}

func (m *rollingMesh) wantRollbackChecks() {
	m.apply("east", unusedRoutePolicy)
	m.wantLosses("west", "new options: --max-connections")
	if _, err := m.clustermesh("rollback", "--context", "west", "--force"); err == nil {
		m.Fatal("--force accepts an option with which agents would not start")
	}
	m.must("upgrade", "--context", "west", "--max-connections", "0")
	for image, want := range map[string]string{rollingImage + "new": "is not version " + version.Previous, "no/such": "does not run"} {
		if out, err := m.clustermesh("rollback", "--context", "east", "--image", image); err == nil || !strings.Contains(out, want) {
			m.Fatalf("a rollback to %s:\n%s", image, out)
		}
	}
	if out, err := m.clustermesh("rollback", "--context", "east", "--dry-run"); err != nil || strings.Contains(out, "open connections") {
		m.Fatalf("a dry run must check all nodes, and pass: %v\n%s", err, out)
	}
	m.wantImage("east", rollingImage+"new")
}

// restoreEtcd wipes east's etcd, runs meanwhile, and restores a backup into the new one.
func restoreEtcd(m *kube, backup string, meanwhile func()) {
	in := func(args ...string) string {
		return m.kubectl(append([]string{"--context", "east", "-n", install.DefaultNamespace}, args...)...)
	}
	node := in("get", "pod/causeway-etcd-0", "-o", "jsonpath={.spec.nodeName}")
	in("scale", "statefulset", install.StoreName, "--replicas=0")
	in("wait", "--for=delete", "pod/causeway-etcd-0", inTime)
	data, _ := filepath.Glob(m.bed.Internals().Path("east", node, "host", "lib", "etcd", "*", "*"))
	if data == nil { // In chained mode, it has a provisioned volume.
		data, _ = filepath.Glob(m.bed.Internals().Path("east", "kubernetes", "tmp", "hostpath_pv", "*", "*"))
	}
	for _, name := range data {
		if err := os.RemoveAll(name); err != nil {
			m.Fatal(err)
		}
	}
	if len(data) == 0 {
		m.Fatal("etcd's data was not found")
	}
	in("scale", "statefulset", install.StoreName, "--replicas=1")
	meanwhile()
	m.eventually("the backup is restored", func() string {
		out, err := m.clustermesh("kvstore", "restore", backup, "--context", "east", "--overwrite")
		if err != nil {
			return err.Error()
		}
		m.Logf("restore:\n%s", out)
		return ""
	})
}

func TestKubernetesUpgradeAndRollback(t *testing.T) {
	testenv.Release(t, testenv.Compat)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	const rate = 20
	m := newRollingMesh(t)
	ca := m.wantWorking()
	backup := filepath.Join(t.TempDir(), "east.json")
	m.mustOld("kvstore", "backup", backup, "--context", "east")

	traffic := map[string]func() *testbed.LoadResult{
		"from east": m.send("east", "http://shop/hostname", rate),
		"from west": m.send("west", "http://shop/hostname", rate),
		"through the gateway": (&kubeMesh{kube: m.kube, namespace: "default"}).
			send("east", "http://198.19.1.10/hostname", rate),
	}
	began := time.Now()
	change := func(args ...string) {
		t.Logf("%s at %s", strings.Join(args, " "), time.Now().Format(time.StampMilli))
		m.must(args...)
		if m.wantWorking() != ca {
			t.Error("the workload CA has changed")
		}
		// The previous release's agents write mirrored slices themselves.
		waitAgentsMayWrite(m.kube, args[2], map[string]string{"upgrade": "no", "rollback": "yes"}[args[0]])
	}
	change("upgrade", "--context", "east", "--image", rollingImage+"new")
	change("upgrade", "--context", "west", "--image", rollingImage+"new", "--max-connections", "100000")
	m.wantRollbackChecks()
	for _, cluster := range []string{"east", "west"} {
		change("rollback", "--context", cluster)
		m.wantImage(cluster, rollingImage+"released")
	}
	lasted := time.Since(began)
	for what, stop := range traffic {
		m.wantAllAnswered(what, stop(), rate, lasted)
	}

	m.must("rollback", "--context", "east") // as after an interruption
	m.in("east", "get", "routepolicy/office")
	for _, cluster := range []string{"east", "west"} {
		m.kubectl("--context", cluster, "get", "csidriver/csi.spiffe.io")
		m.mustOld("upgrade", "--context", cluster, "--dry-run")
	}
	change("upgrade", "--context", "east", "--image", rollingImage+"new")
	restoreEtcd(m.kube, backup, func() {})
	m.in("east", "scale", "deployment/shop", "--replicas=3")
	m.in("east", "rollout", "status", "deployment/shop", inTime)
	m.wantWorking()
}

// An upgrade that fails leaves an etcd member and an agent down, which is when
// people roll back.
func TestKubernetesRollbackOfAFailedUpgrade(t *testing.T) {
	testenv.Release(t, testenv.Compat)
	parallel(t)
	released := releasedProgram(t, latestRelease)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 3, Bare: true, Network: testbed.NetworkChained,
	})
	k.offerImage("clustermesh:released", released)
	m, b := &rollingMesh{kubeMesh: &kubeMesh{kube: k}, program: released}, &etcdBed{kube: k}
	t.Cleanup(func() {
		if t.Failed() {
			b.dump()
		}
	})
	m.mustOld("install", "--context", "east", "--mode", "chained", "--image", rollingImage+"released")
	b.mark()
	if out, err := k.clustermesh("upgrade", "--context", "east", "--image", "no/such", "--timeout", "20s"); err == nil {
		t.Fatalf("an upgrade to a missing image succeeds:\n%s", out)
	}
	k.must("rollback", "--context", "east")
	k.wantImage("east", rollingImage+"released")
	b.awaitMembers("node1", "node2", "node3")
	b.wantMark()
}
