//go:build machine

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/problem"
	"causeway/k8s/install"
	"causeway/observe/api"
	"causeway/testbed"
)

// The test-bed's own nodes run every container as root on the host's file
// system. These checks cover what depends on real users, mounts and images.

const machineGatewayIP = "198.19.1.10"

// machineFlags put etcd, the controller and the Jobs on the machine. Emulation is
// too slow for a second controller, and needs many times the default CPU requests.
// The machine's kube-proxy has the default port for health checks.
var machineFlags = []string{
	"--controller-replicas", "1", "--controller-resources", "requests.cpu=200m",
	"--agent-resources", "requests.cpu=800m", "--etcd-resources", "requests.cpu=600m", "--healthz-port", "10266",
	"--etcd-nodes", "machine", "--etcd-tolerations", "machine", "--controller-tolerations", "machine",
	"--controller-node-selector", "kubernetes.io/hostname=machine", "--gateway", "--address-pool", "198.19.1.8/29",
}

// machineValues are the same settings for Helm.
const machineValues = `
clusterName: east
image: ` + productImage + `
podCIDRs: [10.1.0.0/16, "fd00:10:1::/48"]
serviceCIDRs: [100.64.64.0/18, "fd00:100:1::/112"]
apiServer: {host: 172.29.1.2}
agent: {resources: {requests: {cpu: 800m}}}
etcd:
  members: 1
  nodes: [machine]
  tolerations: [{key: machine, operator: Exists}]
  resources: {requests: {cpu: 600m}}
controller:
  replicas: 1
  resources: {requests: {cpu: 200m}}
  nodeSelector: {kubernetes.io/hostname: machine}
  tolerations: [{key: machine, operator: Exists}]
ports: {healthz: 10266}
gateway: {enabled: true}
workloadIdentity: {enabled: true}
`

const machineGateway = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: shop}
spec:
  gatewayClassName: causeway
  addresses: [{value: ` + machineGatewayIP + `}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: shop}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`

// machineSPIFFE is an unprivileged pod with an SVID, and a Service for west's.
const machineSPIFFE = `
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
apiVersion: v1
kind: Service
metadata: {name: app, annotations: {service.cilium.io/global: "true"}}
spec: {selector: {app: app, node: node1}, ports: [{port: 8443}]}
---
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app: app, node: NODE}}
spec:
  nodeName: NODE
  serviceAccountName: web
  securityContext: {runAsUser: 1000}
  terminationGracePeriodSeconds: 1
  containers:
  - name: app
    image: IMAGE
    command: [spiffeapp]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 10}
    env:
    - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    - {name: SPIFFE_ENDPOINT_SOCKET, value: "tcp://$(HOST_IP):7967"}
`

// in returns the machine for a subtest.
func (m *machine) in(t *testing.T) *machine {
	return &machine{kube: &kube{T: t, bed: m.bed}, began: m.began, console: m.console}
}

// applyOnBoth applies a manifest for the machine in east, and for node1 in west.
func (m *machine) applyOnBoth(manifest, westImage string) {
	m.Helper()
	m.apply("east", strings.NewReplacer("NODE", "machine", "IMAGE", toolsImage).Replace(manifest))
	m.apply("west", strings.NewReplacer("NODE", "node1", "IMAGE", westImage).Replace(manifest))
}

// checkSVID makes an mTLS request from a pod on the machine to one in west.
func (m *machine) checkSVID() {
	installSPIFFEApp(m.T, m.bed)
	m.applyOnBoth(machineSPIFFE, "debian")
	m.kubectl("--context", "east", "wait", "--for=condition=Ready", "pod/app", inTime)
	const want = "server=spiffe://west.causeway/ns/default/sa/web client=spiffe://east.causeway/ns/default/sa/web "
	m.eventually("mTLS with SVIDs", func() string {
		got, err := m.try("", "--context", "east", "exec", "app", "--",
			"wget", "-qO-", "http://127.0.0.1:8080/call?to=app.default:8443") // "app" is the pod itself.
		if !strings.HasPrefix(got, want) {
			return fmt.Sprintf("%q, %v", got, err)
		}
		return ""
	})
}

// checkGateway sends requests from outside through the machine's gateway proxy,
// also after the container that started the proxy is gone.
func (m *machine) checkGateway(public netip.Addr) {
	m.apply("east", machineGateway)
	// Either node may announce the address, but every node serves it.
	if out, code := run(m.T, m.bed, "world", "ip", "route", "add", machineGatewayIP, "via", public.String()); code != 0 {
		m.Fatal(out)
	}
	request := func() string {
		got, err := getFrom(m.Context(), m.bed, m.bed.Internals().WorldNS(), "http://"+machineGatewayIP+"/hostname")
		if !strings.HasPrefix(got, "shop-") {
			return fmt.Sprintf("the response is %q, %v", got, err)
		}
		return ""
	}
	m.eventually("a request through the Gateway", request)
	m.checkUsers()

	const proxyPID = "pgrep -f '^[^ ]*clustermesh proxy --gateway'"
	before := m.inMachine(proxyPID)
	east := []string{"--context", "east", "-n", install.DefaultNamespace}
	m.kubectl(append(east, "delete", "pods", "-l", "app.kubernetes.io/component=agent",
		"--field-selector=spec.nodeName=machine", inTime)...)
	if problem := request(); problem != "" {
		m.Errorf("without the agent's pod: %s", problem)
	}
	m.kubectl(append(east, "rollout", "status", "daemonset/"+install.AgentName, "--timeout=15m")...)
	if problem := request(); problem != "" {
		m.Errorf("with a new agent pod: %s", problem)
	}
	if after := m.inMachine(proxyPID); after != before {
		m.Errorf("the gateway proxy was process %s, and is %s after the agent's pod was replaced", before, after)
	}
}

// checkUsers compares the processes' privileges with docs/use/security.md.
func (m *machine) checkUsers() {
	m.Helper()
	for command, want := range map[string]string{
		"controller --namespace": "Uid: 65532 CapEff: 0000000000000000 NoNewPrivs: 1",
		"proxy --gateway":        "Uid: 64731 CapEff: 0000000000000000 NoNewPrivs: 1",
		"kvstore":                "Uid: 0 CapEff: 0000000000000002 NoNewPrivs: 1", // DAC_OVERRIDE
	} {
		got := m.inMachine(`for pid in $(pgrep -f '^[^ ]*clustermesh ` + command + `'); do
	echo $(awk '/^(Uid|CapEff|NoNewPrivs):/ { print $1, $2 }' /proc/$pid/status)
done | sort -u`)
		if got != want {
			m.Errorf("clustermesh %s runs with %q, want %q", command, got, want)
		}
	}
	// The agent's tokens are mounted in the container that the proxy came from.
	const secrets = `for pid in $(pgrep -f '^[^ ]*clustermesh %s'); do ls /proc/$pid/root/var/run/secrets; done`
	if got := m.inMachine(fmt.Sprintf(secrets, "agent")); got == "" {
		m.Error("the agent has no tokens in /var/run/secrets")
	}
	if got := m.inMachine(fmt.Sprintf(secrets, "proxy --gateway")); got != "" {
		m.Errorf("the gateway proxy has the agent's secrets: %s", got)
	}
}

// wantHealthy waits until the machine's agent has no problem, other than with
// gossip: under emulation it seldom answers a probe within 40 ms.
func (m *machine) wantHealthy() {
	m.Helper()
	m.eventually("the machine's agent is healthy", func() string {
		out, err := m.clustermesh("status", "--context", "east", "--node", "machine", "-o", "json")
		var status api.Status
		if json.NewDecoder(strings.NewReader(out)).Decode(&status) != nil {
			return fmt.Sprint(out, err)
		}
		for _, p := range status.ProblemDetails {
			if p.ID != problem.Gossip {
				return p.Message
			}
		}
		return ""
	})
}

// byHelm installs and uninstalls the chart, whose hooks then run on the machine.
func (m *machine) byHelm(before []string) {
	testenv.Helm(m.T, 4)
	// The other node still has the pod network of the first installation.
	if _, err := m.bed.Nodes().Replace(m.Context(), "east", "node1", testbed.NodeOptions{}); err != nil {
		m.Fatal(err)
	}
	m.kubectl("--context", "east", "delete", "pods", "-A", "--field-selector=spec.nodeName=node1", "--force")
	h := m.helm(4, "east")
	h.install(machineValues, "--timeout=20m")
	m.wantHealthy()
	h.uninstall("--timeout=10m")
	m.wantClean(before, "/var/lib/causeway/etcd/")
}

// wantClean finishes an uninstallation as the manual says for a node without
// another CNI plugin, and compares the machine with its earlier traces. Files
// under the prefixes in kept may remain.
func (m *machine) wantClean(before []string, kept ...string) {
	m.Helper()
	m.eventually("Causeway's pods are gone", func() string {
		return m.kubectl("--context", "east", "-n", install.DefaultNamespace, "get", "pods", "-o", "name",
			"--field-selector=status.phase=Running")
	})
	m.inMachine("clustermesh prepare-node --undo --data-path")
	changes := map[string]bool{}
	// The kubelet and kube-proxy clean up in the background.
	testenv.Poll(kubernetesWait/2, func() bool {
		clear(changes)
		after := m.traces()
		for _, trace := range slices.Concat(before, after) {
			isKept := slices.ContainsFunc(kept, func(dir string) bool { return strings.HasPrefix(trace, "file "+dir) })
			switch {
			case isDocumented(trace) || isKept:
			case !slices.Contains(before, trace):
				changes["left: "+trace] = true
			case !slices.Contains(after, trace):
				changes["gone: "+trace] = true
			}
		}
		return len(changes) == 0
	})
	if len(changes) > 0 {
		m.Errorf("the machine has changed:\n%s", strings.Join(slices.Sorted(maps.Keys(changes)), "\n"))
	}
}

// logPods shows the state and the last output of Causeway's pods in east.
func (m *machine) logPods() {
	for _, args := range []string{
		"get pods -o wide", "get events --field-selector=type=Warning",
		"logs -l app.kubernetes.io/name=causeway --all-containers --prefix --tail=30 --ignore-errors",
	} {
		out, err := m.try("", strings.Fields("--context east -n "+install.DefaultNamespace+" "+args)...)
		m.Logf("kubectl %s: %v\n%s", args, err, out)
	}
}
