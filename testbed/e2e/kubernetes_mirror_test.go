package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed"
)

const mirroredServices = `
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: mirror
  labels: {team: checkout}
  annotations: {service.cilium.io/global: "true", service.cilium.io/global-sync-endpoint-slices: "true"}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: mirror}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: db}}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: db, namespace: mirror}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: mirror, labels: {app: db}}
spec:
  hostname: db-0
  subdomain: db
  terminationGracePeriodSeconds: 1
  containers: [{name: db, image: "e2e-test-images/agnhost:2.53"}]
`

const mirroredExport = `
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: shop, namespace: mirror}
`

// Selectors of the slices that east mirrors.
const (
	fromWest   = "multicluster.kubernetes.io/source-cluster=west,"
	cartSlices = fromWest + "kubernetes.io/service-name=cart"
	dbSlices   = fromWest + "multicluster.kubernetes.io/service-name=db,service.kubernetes.io/headless"
)

// waitText waits until get returns want, and returns how long that took.
func waitText(k *kube, what, want string, get func() string) time.Duration {
	k.Helper()
	began := time.Now()
	k.eventually(what, func() string {
		if got := strings.Join(strings.Fields(get()), " "); got != want {
			return fmt.Sprintf("got %q, want %q", got, want)
		}
		return ""
	})
	return time.Since(began)
}

// waitConditions waits for "READY SERVING" of the only endpoint in some slices of east.
func waitConditions(m *kubeMesh, selector, want string) time.Duration {
	m.Helper()
	return waitText(m.kube, selector, want, func() string {
		return m.in("east", "get", "endpointslices", "-l", selector, "-o",
			"jsonpath={.items[*].endpoints[*].conditions['ready','serving']}")
	})
}

// waitAgentsMayWrite waits for "yes" or "no".
func waitAgentsMayWrite(k *kube, cluster, want string) {
	k.Helper()
	for _, resource := range []string{"services", "endpointslices", "serviceimports"} {
		waitText(k, "agents may patch "+resource, want, func() string {
			out, _ := k.try("", "--context", cluster, "auth", "can-i", "patch", resource,
				"--as", "system:serviceaccount:causeway-system:"+install.AgentName)
			return out
		})
	}
}

// waitImportProblem waits until both agents of east report a problem, or neither does.
func waitImportProblem(m *kubeMesh, text string, want bool) {
	m.Helper()
	for _, node := range []string{"node1", "node2"} {
		m.eventually(fmt.Sprintf("%s reports %q: %t", node, text, want), func() string {
			out, _ := m.clustermesh("status", "--context", "east", "--node", node, "-o", "json")
			if !strings.Contains(out, `"exporter"`) || strings.Contains(out, text) != want {
				return "status: " + out
			}
			return ""
		})
	}
}

// East writes through its controller, and west's agents write themselves.
func TestKubernetesMirror(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Measures(t)
	testenv.Tools(t, "curl", "dig")
	parallel(t)
	k := bareBed(t, 2, testbed.NetworkCNI)
	k.inBoth(func(cluster string) (string, error) {
		option := map[string]string{"east": "--clusterset-dns", "west": "--node-credentials=false"}[cluster]
		return k.clustermesh("install", "--context", cluster, "--etcd-members", "1", option)
	})
	k.must("connect", "--context", "east", "--to", "west")
	k.mesh("mirror", 1, 1)
	k.apply("east", mirroredServices)
	k.apply("west", mirroredServices)
	k.forwardClusterset("east")
	for _, step := range []struct {
		name string
		run  func(*kubeMesh)
	}{
		{"fields", mirroredFields}, {"repair", mirrorRepair}, {"selection", mirroredSelection},
		{"reverse lookups", reverseLookups}, {"quota", failedImport}, {"partition", mirrorInPartition},
		{"without the controller or etcd", mirrorWithoutControlPlane}, {"write access", mirrorWriteAccess},
	} {
		t.Run(step.name, func(t *testing.T) { step.run(&kubeMesh{kube: &kube{T: t, bed: k.bed}, namespace: "mirror"}) })
	}
}

func mirroredFields(m *kubeMesh) {
	waitConditions(m, cartSlices+",team=checkout", "true true")
	m.kubectl("--context", "west", "label", "nodes", "--all", "--overwrite", "topology.kubernetes.io/zone=far")
	m.in("east", "label", "--overwrite", "service/cart", "team=sales")
	m.says("east", "http far "+m.pods("west")[0], "get", "endpointslices", "-l", cartSlices+",team=sales", "-o",
		"jsonpath={.items[*].ports[*].appProtocol} {.items[*].endpoints[*].zone} {.items[*].endpoints[*].targetRef.name}")
	ip := m.in("east", "get", "endpointslices", "-l", cartSlices, "-o", "jsonpath={.items[0].endpoints[0].addresses[0]}")
	waitText(m.kube, "a request from the host network", m.pods("west")[0], func() string {
		out, _ := run(m.T, m.bed, "east/node1", "curl", "-s", "--noproxy", "*", "--max-time", "5", "http://"+ip+":8080/hostname")
		return out
	})
}

func mirrorRepair(m *kubeMesh) {
	waitConditions(m, dbSlices, "true true")
	slice := strings.TrimSpace(m.in("east", "get", "endpointslices", "-l", dbSlices, "-o", "name"))
	for _, damage := range [][]string{
		{"delete", slice, "--wait=false"},
		{"patch", slice, "--type=merge", "-p", `{"endpoints":[]}`},
		{"label", slice, "service.kubernetes.io/headless-", "kubernetes.io/service-name-"},
	} {
		m.in("east", damage...)
		promiseWithin(m.T, "a slice's repair after kubectl "+damage[0], waitConditions(m, dbSlices, "true true"), 5*time.Second)
	}
}

func mirroredSelection(m *kubeMesh) {
	m.must("drain", "--cluster", "west", "--context", "west")
	waitConditions(m, cartSlices, "false false")
	waitConditions(m, dbSlices, "true true")
	m.must("drain", "--undo", "--cluster", "west", "--context", "west")
	waitConditions(m, cartSlices, "true true")

	m.in("east", "annotate", "service/cart", "service.cilium.io/affinity=local")
	defer m.in("east", "annotate", "service/cart", "service.cilium.io/affinity-")
	waitConditions(m, cartSlices, "false false")
	if out := m.must("drain", "--cluster", "east", "--context", "east"); !strings.Contains(out, "EndpointSlices of mirror/cart") {
		m.Error("drain does not warn about the local slice")
	}
	waitConditions(m, cartSlices, "true true")
	m.says("east", "service/cart", "get", "events", "--field-selector", "reason=EndpointSlicesDiffer")
	m.must("drain", "--undo", "--cluster", "east", "--context", "east")
	waitConditions(m, cartSlices, "false false")
	m.in("east", "scale", "deployment/shop", "--replicas=0")
	waitConditions(m, cartSlices, "true true")
	m.in("east", "scale", "deployment/shop", "--replicas=1")
	waitConditions(m, cartSlices, "false false")
}

// waitRecords waits for a response of east's cluster DNS.
func waitRecords(m *kubeMesh, want string, query ...string) {
	m.Helper()
	server := m.kubectl("--context", "east", "-n", "kube-system", "get", "service/kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	waitText(m.kube, fmt.Sprint("dig ", query), want, func() string {
		out, _ := run(m.T, m.bed, "east/node1", append([]string{"dig", "@" + server, "+short"}, query...)...)
		return out
	})
}

func reverseLookups(m *kubeMesh) {
	remote := m.in("east", "get", "endpointslices", "-l", dbSlices, "-o", "jsonpath={.items[0].endpoints[0].addresses[0]}")
	waitRecords(m, "db-0.west.db.mirror.svc.clusterset.local.", "-x", remote)
	waitRecords(m, "db-0.db.mirror.svc.cluster.local. db-0.east.db.mirror.svc.clusterset.local.",
		"-x", m.in("east", "get", "pod/db-0", "-o", "jsonpath={.status.podIP}"))
	cart := m.in("east", "get", "service/cart", "-o", "jsonpath={.spec.clusterIP}")
	waitRecords(m, "cart.mirror.svc.cluster.local.", "-x", cart)

	m.system("east", "scale", "deployment/"+install.DNSName, "--replicas=0")
	m.system("east", "wait", "--for=delete", "pods", "-l", "app.kubernetes.io/component=dns", inTime)
	waitRecords(m, "cart.mirror.svc.cluster.local.", "-x", cart)
}

func failedImport(m *kubeMesh) {
	const problem = "ServiceImport mirror/shop is not up to date"
	m.in("east", "create", "quota", "full", "--hard=services=1")
	m.says("east", "services", "get", "quota/full", "-o", "jsonpath={.status.used}")
	m.apply("west", mirroredExport)
	waitImportProblem(m, problem, true)
	m.says("east", "exceeded quota", "get", "serviceimport/shop", "-o", `jsonpath={.status.conditions[?(@.status=="False")].message}`)
	m.says("east", "serviceimport/shop", "get", "events", "--field-selector", "reason=ImportFailed")
	m.in("east", "delete", "quota/full")
	m.in("east", "wait", "--for=condition=Ready", "serviceimport/shop", inTime)
	waitImportProblem(m, problem, false)
	m.auditedPermissions("west") // Nothing was denied.
}

func mirrorInPartition(m *kubeMesh) {
	waitConditions(m, cartSlices, "true true")
	if err := m.bed.Partition(m.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		m.Fatal(err)
	}
	defer func() {
		if err := m.bed.HealAll(m.Context()); err != nil {
			m.Fatal(err)
		}
		waitConditions(m, cartSlices, "true true")
	}()
	promiseWithin(m.T, "until a dead cluster's endpoints are not ready", waitConditions(m, cartSlices, "false false"), 8*time.Second)
	waitConditions(m, dbSlices, "true false")

	// The next leader never syncs with west.
	m.system("east", "delete", "pods", "-l", "app.kubernetes.io/component=agent")
	m.in("east", "patch", strings.TrimSpace(m.in("east", "get", "endpointslices", "-l", cartSlices, "-o", "name")),
		"--type=json", "-p", `[{"op":"replace","path":"/endpoints/0/conditions","value":{"ready":true,"serving":true}}]`)
	waitConditions(m, cartSlices, "false false")
	waitConditions(m, dbSlices, "true false")
}

func mirrorWithoutControlPlane(m *kubeMesh) {
	const problem = "the controller, which writes it, is unavailable"
	waitImport := func() {
		m.eventually("west reaches east's current pod at the import", func() string {
			pods := m.pods("east")
			got := m.answersAt("west", "http://shop.mirror.svc.clusterset.local/hostname", 5)
			if len(pods) != 1 || got[pods[0]] != 5 {
				return fmt.Sprint(got, ", want ", pods)
			}
			return ""
		})
	}
	// The pod will move while etcd is down. In another zone, it would wait for a new
	// identity: see "Pods without etcd" in docs/use/cni.md#new-nodes.
	m.kubectl("--context", "east", "label", "nodes", "--all", "--overwrite", "topology.kubernetes.io/zone=near")
	m.apply("east", mirroredExport)
	waitImport()
	m.system("east", "scale", "deployment/"+install.ControllerName, "--replicas=0")
	m.system("east", "wait", "--for=delete", "pods", "-l", "app.kubernetes.io/component=controller", inTime)
	m.in("east", "delete", "pods", "-l", "app=shop")
	waitImport()
	m.in("east", "annotate", "service/cart", "causeway.io/failover=east,west")
	waitImportProblem(m, problem, true)
	waitConditions(m, cartSlices, "true true")

	// On a cordoned node, etcd's pod cannot return. The controller starts without it.
	node := m.system("east", "get", "pod/causeway-etcd-0", "-o", "jsonpath={.spec.nodeName}")
	m.system("east", "cordon", node)
	deletePods(m.kube, "east", install.DefaultNamespace, "causeway-etcd-0")
	m.system("east", "scale", "deployment/"+install.ControllerName, "--replicas=1")
	waitConditions(m, cartSlices, "false false")
	// No exporter can be elected now.
	m.system("east", "delete", "pods", "-l", "app.kubernetes.io/component=agent")
	m.in("east", "delete", "pods", "-l", "app=shop")
	waitImport()
	m.in("east", "annotate", "service/cart", "causeway.io/failover-")
	waitConditions(m, cartSlices, "true true")
	if phase := m.system("east", "get", "pod/causeway-etcd-0", "-o", "jsonpath={.status.phase}"); phase != "Pending" {
		m.Errorf("etcd is %s", phase)
	}
	m.system("east", "uncordon", node)
	waitImportProblem(m, problem, false)
}

func mirrorWriteAccess(m *kubeMesh) {
	waitAgentsMayWrite(m.kube, "east", "no")
	waitAgentsMayWrite(m.kube, "west", "yes")
	if out := m.must("upgrade", "--context", "west", "--node-credentials", "-o", "wide"); !strings.Contains(out, "causeway-agent-upgrade") {
		m.Error("the agents lost their access before they were replaced")
	}
	waitAgentsMayWrite(m.kube, "west", "no")
	m.in("west", "delete", "serviceimport/db", "--wait=false")
	m.says("west", "db", "get", "serviceimports", "-o", "jsonpath={.items[*].metadata.name}")
}
