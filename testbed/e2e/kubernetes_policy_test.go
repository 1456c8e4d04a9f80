package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// clusterPolicies stands in for the definition that network-policy-api releases, at its older version.
const clusterPolicies = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusternetworkpolicies.policy.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests"}
spec:
  group: policy.networking.k8s.io
  scope: Cluster
  names: {kind: ClusterNetworkPolicy, plural: clusternetworkpolicies}
  versions:
  - {name: v1alpha2, served: true, storage: true, subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
`

// applyEachKind applies policies that have a status, and are about no pod.
func (k *kube) applyEachKind(cluster string) {
	k.Helper()
	k.apply(cluster, clusterPolicies)
	k.kubectl("--context", cluster, "wait", "--for=condition=Established", "crd/clusternetworkpolicies.policy.networking.k8s.io")
	const nobody = "{matchLabels: {app: nobody}}"
	k.apply(cluster, strings.Join([]string{
		strings.Replace(written("ClusterNetworkPolicy", "idle", "tier: Admin, priority: 1, subject: {namespaces: "+nobody+"}"), "v1beta1", "v1alpha2", 1),
		written("CiliumNetworkPolicy", "idle", "ingress: [{}], endpointSelector: "+nobody),
		written("CiliumClusterwideNetworkPolicy", "idle", "ingress: [{}], endpointSelector: "+nobody),
	}, "\n---\n"))
	k.kubectl("--context", cluster, "wait", "--for=condition=Valid", inTime, "clusternetworkpolicy/idle", "ciliumnetworkpolicy/idle", "ciliumclusterwidenetworkpolicy/idle")
}

// enforce applies a policy in the mesh's namespace, and waits for all kernels as a user does.
func (m *kubeMesh) enforce(cluster, manifest string) {
	m.Helper()
	if _, err := m.try(manifest, "--context", cluster, "-n", m.namespace, "apply", "-f", "-"); err != nil {
		m.Fatal(err)
	}
	if said, _ := run(m.T, m.bed, cluster+"/node1", "clustermesh", "policy", "status", "--wait"); strings.Contains(said, "waiting") {
		m.Fatal(said)
	}
}

// gets waits until a cluster's client gets a status at a URL; 000 is none.
func (m *kubeMesh) gets(cluster, url, status string) {
	m.Helper()
	m.eventually(cluster+" gets "+status+" at "+url, func() string {
		got := m.in(cluster, "exec", "client", "--", "sh", "-c", `curl -skg -m 2 -o /dev/null -w '%{http_code}' "$0"; true`, url)
		return strings.TrimPrefix(got, status)
	})
}

func (m *kubeMesh) says(cluster, part string, args ...string) {
	m.Helper()
	m.eventually(fmt.Sprintf("%v says %q", args, part), func() string {
		if said := m.in(cluster, args...); !strings.Contains(said, part) {
			return "it says " + said
		}
		return ""
	})
}

const guardedPod = `
apiVersion: v1
kind: Pod
metadata: {name: guarded, namespace: policies, labels: {app: guarded, job-name: nightly}}
spec:
  terminationGracePeriodSeconds: 0
  nodeName: NODE
  initContainers: [{name: first, image: agnhost, command: [sh, -c, "! curl -s -m 1 http://198.51.100.10/"]}]
  containers:
  - {name: web, image: agnhost, args: [netexec], ports: [{name: web, containerPort: 8080}], readinessProbe: {httpGet: {path: /healthz, port: web}, periodSeconds: 1, timeoutSeconds: 10}}
  restartPolicy: Never
---
{apiVersion: v1, kind: Service, metadata: {name: guarded, namespace: policies}, spec: {type: NodePort, selector: {app: guarded}, ports: [{port: 80, targetPort: web}]}}
`

func TestKubernetesPolicies(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	t.Parallel()
	m := newKubeMesh(t, "policies", 0, 0)
	// This label is part of an identity only while a policy selects it.
	guard := func(rules string) string {
		return written("NetworkPolicy", "guard", "podSelector: {matchLabels: {job-name: nightly}}, "+closedBothWays+", ingress: ["+rules+"]")
	}
	m.enforce("east", guard(""))
	node := m.in("east", "get", "pod/client", "-o", "jsonpath={.spec.nodeName}")
	m.apply("east", strings.Replace(guardedPod, "NODE", node, 1))
	m.in("east", "wait", "--for=condition=Ready", "pod/guarded", inTime)
	pod := "http://" + m.in("east", "get", "pod/guarded", "-o", "jsonpath={.status.podIP}") + ":8080/"
	m.gets("west", pod, "000")
	m.says("east", "ingress from west/policies/client to east/policies/guarded, 8080/TCP, was dropped: the pod is isolated by NetworkPolicy policies/guard", "events", "--for", "pod/guarded")

	m.enforce("east", guard("{ports: [{port: web}], from: [{namespaceSelector: {matchLabels: {trusted: 'yes', io.cilium.k8s.policy.cluster: west}}}]}"))
	m.in("west", "label", "namespace", m.namespace, "trusted=yes")
	m.gets("west", pod, "200")
	m.gets("east", "http://guarded/", "000")

	// Through another node's port a pod is itself, and the world the world.
	other := mustState(t, m.bed).Clusters[0].Nodes[map[string]int{"node1": 1}[node]].Address
	nodePort := fmt.Sprintf("%s:%s", other, m.in("east", "get", "service/guarded", "-o", "jsonpath={.spec.ports[0].nodePort}"))
	const http = `toPorts: [{ports: [{port: web}], rules: {http: [{path: /hostname}]}}]`
	m.enforce("east", ciliumAbout("guarded", "ingress: [{fromEntities: [world], "+http+"}]"))
	m.gets("east", "http://"+nodePort+"/hostname", "000")
	if said, _ := run(t, m.bed, "east/kvstore", "curl", "-sS", "-m", "30", "http://"+nodePort+"/hostname", "http://"+nodePort+"/"); !strings.HasPrefix(said, "guardeddenied by policy") {
		t.Errorf("a client outside gets %q", said)
	}
	m.enforce("east", ciliumAbout("guarded", "ingress: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: default}}]}, {fromGroups: []}]"))
	m.gets("east", "http://"+nodePort+"/", "200")
	m.says("east", "False spec.ingress[1].fromGroups", "get", "cnp/guarded", "-o", "jsonpath={.status.conditions[0].status} {.status.conditions[0].message}")
	m.says("east", "spec.ingress[1].fromGroups", "events", "--for", "cnp/guarded")

	m.enforce("east", written("CiliumNetworkPolicy", "way-out, annotations: {causeway.io/share: west}", `endpointSelector: {}, egress: [
		{toServices: [{k8sService: {serviceName: kube-dns, namespace: kube-system}}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]},
		{toEntities: [kube-apiserver]}, {toFQDNs: [{matchName: `+plan.WorldWeb+`}]}]`))
	m.gets("east", "http://"+plan.WorldHosts[0].String()+"/", "000")
	m.gets("east", "http://"+plan.WorldWeb+"/", "200")
	m.gets("east", "https://kubernetes.default/livez", "200")
	m.says("east", "NotAccepted", "get", "cnp/way-out", "-o", "jsonpath={.status.conditions[*].reason}")
	run(t, m.bed, "west/node1", "clustermesh", "policy", "accept", "east")
	defer run(t, m.bed, "west/node1", "clustermesh", "policy", "accept", "east", "--undo")
	m.in("east", "wait", "--for=condition=shared.causeway.io/west", "cnp/way-out", inTime)
	m.gets("west", pod, "000")
}

// No policy in west uses the label, and yet east's deny rule must see it.
func TestKubernetesPoliciesOfAPeersZone(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	m := newKubeMesh(t, "zones", 1, 0)
	shop := "http://" + m.in("east", "get", "pods", "-l", "app=shop", "-o", "jsonpath={.items[0].status.podIP}") + ":8080/"
	denyZone := func(zone string) string {
		return ciliumAbout("shop", `enableDefaultDeny: {ingress: false}, ingressDeny: [{fromEndpoints: [
			{matchLabels: {io.cilium.k8s.policy.cluster: west, topology.kubernetes.io/zone: `+zone+`}}]}]`)
	}
	m.in("west", "label", "--overwrite", "pod/client", "topology.kubernetes.io/zone=a")
	m.gets("west", shop, "200")

	m.enforce("east", denyZone("a"))
	m.gets("west", shop, "000")

	m.enforce("east", denyZone("b"))
	m.gets("west", shop, "200")
}

// An agent that starts without the API server keeps enforcing policies, and
// later catches up on deletions.
func TestKubernetesPoliciesWithoutAPIServer(t *testing.T) {
	testenv.Release(t, testenv.ControlPlane)
	m := newKubeMesh(t, "policies-away", 1, 0)
	at := strings.Fields(m.in("east", "get", "pods", "-l", "app=shop", "-o", "jsonpath={.items[0].status.podIP} {.items[0].spec.nodeName}"))
	shop := "http://" + at[0] + ":8080/"
	bed := &mesh{T: t, bed: m.bed}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: at[1]}
	server := testbed.Victim{Kind: "apiserver", Cluster: "east"}
	m.enforce("east", ciliumAbout("shop", `ingress: [{toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: /hostname}]}}]}]`))
	bed.kill(agent)
	m.in("east", "delete", "cnp/shop")
	bed.kill(server)
	bed.start(agent)
	m.gets("west", shop+"hostname", "200")
	m.gets("west", shop, "403")
	bed.start(server)
	m.gets("west", shop, "200")
}

// A policy of nodes follows the labels of the Node.
func TestKubernetesPoliciesOfNodes(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	k := kubernetesBed(t)
	b := policyBed{&mesh{T: t, bed: k.bed}}
	node1 := b.node("east", 0)
	node2 := b.node("east", 1)
	world := b.outsider("east")
	k.apply("east", written("CiliumClusterwideNetworkPolicy", "firewall", `nodeSelector: {matchLabels: {guarded: "yes"}},
		enableDefaultDeny: {ingress: false}, ingressDeny: [{fromEntities: [world], toPorts: [{ports: [{port: "7001"}]}]}]`))
	k.kubectl("--context", "east", "label", "node/node1", "guarded=yes")
	b.eventually("the port is closed", attempt{world, node1, "7001", false}.otherwise)
	b.want(attempt{world, node1, "7002", true}, attempt{world, node2, "7001", true}, attempt{node2, node1, "7001", true})
	k.kubectl("--context", "east", "label", "node/node1", "guarded-")
	b.happen(attempt{world, node1, "7001", true})
}
