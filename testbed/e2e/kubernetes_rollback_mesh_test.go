package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/releases"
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
---
{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: shop, namespace: rolling},
  spec: {targetRefs: [{kind: HTTPRoute, name: shop}], rateLimits: [{requests: 10000}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: admin, namespace: rolling},
  spec: {parentRefs: [{name: shop}],
    rules: [{matches: [{path: {type: Exact, value: /}}], backendRefs: [{name: shop, port: 80}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: office, namespace: rolling},
  spec: {selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: office, namespace: rolling},
  spec: {targetRefs: [{kind: HTTPRoute, name: admin}, {kind: Service, name: office}], sourceRanges: {allow: [192.0.2.1/32]}}}
`

// limitedService has the same access control in both clusters.
const limitedService = `
{apiVersion: v1, kind: Service, metadata: {name: limited, namespace: rolling, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: limited, namespace: rolling},
  spec: {targetRefs: [{kind: Service, name: limited}], rateLimits: [{requests: 10000}]}}
`

// idleService takes the cluster of its backend, and a port. The policy admits replies
// only while the node remembers their connection.
const idleService = `
{apiVersion: v1, kind: Service, metadata: {name: idle-%[1]s, namespace: rolling, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {idle: %[1]s}, ports: [{port: %[2]d}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: idle-%[1]s, namespace: rolling},
  spec: {podSelector: {matchLabels: {idle: %[1]s}}, ingress: [{ports: [{port: %[2]d}]}]}}
`

const idleRoute = `
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: idle, namespace: rolling},
  spec: {parentRefs: [{name: shop}], hostnames: [idle.example], rules: [{backendRefs: [{name: idle-west, port: %d}]}]}}
`

var rollingGateway = netip.MustParseAddrPort("198.19.1.10:80")

// rollingMesh is a mesh that the previous release has installed, with overlapping CIDRs,
// a scope, a gateway, network and route policies, workload identity and a transit peer.
type rollingMesh struct {
	*kubeMesh
	program string // the previous release
	spiffe  spiffePair
	// These are by cluster. aliases are those that it got for its peer when they connected.
	aliases map[string]identity.Aliases
	clients map[string]*party
	billing map[string]drillClient // outside east's scope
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

func rollingInstall(cluster, tag string) []string {
	args := []string{
		"install", "--context", cluster, "--image", rollingImage + tag, "--etcd-members", "1", "--workload-identity", "--gateway",
	}
	if cluster == "east" {
		args = append(args, "--transit", "loadbalancer", "--transit-service-port", "443", "--address-pool", "198.19.1.8/29")
	}
	return args
}

func newRollingMesh(t *testing.T) *rollingMesh {
	m := &rollingMesh{program: releases.Program(t, releases.Latest)}
	k := ownKubernetes(t, westDialsEast(testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 2, Bare: true, SameRanges: true, Network: testbed.NetworkCNI,
	}))
	m.kubeMesh = &kubeMesh{kube: k}
	k.offerImage("clustermesh:released", m.program)
	installSPIFFEApp(t, k.bed)
	k.inBoth(func(cluster string) (string, error) { return m.old(rollingInstall(cluster, "released")...) })
	address := k.provision("east")
	k.eventually("east's tokens have the address", func() string {
		if out, _ := m.old("token", "create", "--context", "east", "--ttl", "10s", "-o", "json"); !strings.Contains(out, address) {
			return "they do not"
		}
		return ""
	})
	m.mustOld("connect", "--context", "west", "--to", "east", "--to-export", "rolling,default", "--to-import", "rolling,default")
	m.aliases = map[string]identity.Aliases{"east": m.aliasesIn("east"), "west": m.aliasesIn("west")}
	m.deploy()
	return m
}

func (m *rollingMesh) aliasesIn(cluster string) identity.Aliases {
	var s api.Status
	out := m.must("status", "--context", cluster, "--wait", "2m", "-o", "json")
	if err := json.Unmarshal([]byte(out), &s); err != nil || len(s.Peers) != 1 || len(s.Peers[0].Aliases) == 0 {
		m.Fatalf("%s has no aliases for its peer: %v\n%s", cluster, err, out)
	}
	return s.Peers[0].Aliases
}

// deploy applies the workloads that are missing.
func (m *rollingMesh) deploy() {
	m.kubeMesh = m.mesh("rolling", 2, podDrain)
	m.withManifest("east", rollbackGateway, "apply")
	m.clients = map[string]*party{}
	m.billing = map[string]drillClient{}
	for _, cluster := range []string{"east", "west"} {
		m.withManifest(cluster, rollbackPolicy+"---"+limitedService, "apply")
		m.billing[cluster] = kubeDrill{kube: m.kube}.deploy(cluster, "billing")
		ip := addr(m.in(cluster, "get", "pod/client", "-o", "jsonpath={.status.podIP}"))
		netns, err := kubePlatform{kube: m.kube}.namespaceOf(&matrixPod{cluster: cluster, ip: ip})
		if err != nil {
			m.Fatal(err)
		}
		m.clients[cluster] = partyAt(cluster+"/client", netns, ip)
	}
	m.spiffe = spiffePair{
		T: m.T, bed: m.bed, eventually: m.eventually, east: m.deployApp("east"), west: m.deployApp("west"), aliases: m.aliases,
	}
}

func (m *rollingMesh) deployApp(cluster string) spiffeApp {
	if _, err := m.try(spiffePod, "--context", cluster, "apply", "-f", "-"); err != nil {
		m.Fatal(err)
	}
	m.kubectl("--context", cluster, "wait", "--for=condition=Ready", "pod/app", inTime)
	at := strings.Fields(m.kubectl("--context", cluster, "get", "pod/app", "-o", "jsonpath={.status.podIP} {.spec.nodeName}"))
	domain := cluster + ".causeway"
	return spiffeApp{
		cluster, domain, "spiffe://" + domain + "/ns/default/sa/web", addr(at[0]), m.bed.Internals().NodeNS(cluster, at[1]),
	}
}

// wantWorking returns the workload CA. Its mTLS uses the first aliases.
func (m *rollingMesh) wantWorking() string {
	m.Helper()
	for _, cluster := range []string{"east", "west"} {
		m.must("status", "--context", cluster, "--wait", "2m")
		m.waitAnswers(cluster, slices.Concat(m.pods("east"), m.pods("west"))...)
		kubeDrill{kube: m.kube}.awaitServers(m.billing[cluster], cluster+"/billing")
	}
	for url, want := range map[string]string{
		"198.19.1.10/hostname": "200", "limited/hostname": "200", "shop/echo": "403",
	} {
		m.gets("east", "http://"+url, want)
	}
	m.eventually("the route policy denies, and not the network policy", func() string {
		return m.wrongDenial(rollingGateway) + m.wrongDenial(m.clusterIP("east", "office", 80))
	})
	if leak := m.scopeLeak(); leak != "" {
		m.Error(leak)
	}
	return m.spiffe.waitMTLS()
}

func (m *rollingMesh) scopeLeak() string {
	hidden := netip.AddrPortFrom(m.aliases["west"].Local(m.billing["east"].v4), 8080)
	if conn, err := m.clients["west"].dial("tcp", hidden, silence); err == nil {
		conn.Close()
		return "west reaches a pod outside its scope"
	}
	return ""
}

func (m *rollingMesh) clusterIP(cluster, service string, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(addr(m.in(cluster, "get", "service", service, "-o", "jsonpath={.spec.clusterIP}")), port)
}

// keepDenying checks the scope and the route policies until it is stopped.
func (m *rollingMesh) keepDenying() *invariants {
	in := newInvariants(m.T)
	in.keep("connections outside the scope", m.scopeLeak)
	for _, to := range []netip.AddrPort{rollingGateway, m.clusterIP("east", "office", 80)} {
		in.keep("denied requests to "+to.String(), func() string { return m.wrongDenial(to) })
	}
	return in
}

func (m *rollingMesh) wrongDenial(to netip.AddrPort) string {
	if _, err := askServer(m.clients["east"], to); !strings.Contains(fmt.Sprint(err), "source not allowed") {
		return fmt.Sprintf("the source ranges do not apply at %s: %v", to, err)
	}
	return ""
}

// idleKinds makes each cluster's client a server for the other's.
func (m *rollingMesh) idleKinds() (b agedBed, kinds []idleKind) {
	b.mesh = &mesh{T: m.T, bed: m.bed}
	m.withManifest("east", fmt.Sprintf(idleRoute, idlePort), "apply")
	for from, to := range map[string]string{"east": "west", "west": "east"} {
		m.in(to, "label", "pod/client", "idle="+to)
		for _, cluster := range []string{from, to} {
			m.withManifest(cluster, fmt.Sprintf(idleService, to, idlePort), "apply")
		}
		addresses := []netip.AddrPort{
			m.clusterIP(from, "idle-"+to, idlePort), netip.AddrPortFrom(m.aliases[from].Local(m.clients[to].v4), idlePort),
		}
		if from == "east" {
			addresses = append(addresses, rollingGateway)
		}
		kinds = append(kinds, idleKind{from + " to " + to, addresses, b.idleServer(m.clients[to]), m.clients[from].packets})
	}
	return b, kinds
}
