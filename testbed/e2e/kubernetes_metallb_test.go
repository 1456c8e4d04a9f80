package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const metalLBConfig = `
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: public}
spec: {addresses: [198.19.1.200-198.19.1.209, "2001:db8:1:1::200/124"]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: public}
---` + metalLBPod

// metalLBPod never runs. MetalLB's processes look up their own.
const metalLBPod = `
apiVersion: v1
kind: Pod
metadata: {name: metallb}
spec:
  schedulingGates: [{name: example.com/never}]
  containers: [{name: none, image: none}]
`

const behindMetalLB = `
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers: [{name: web, image: e2e-test-images/agnhost:2.53, args: [netexec]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  infrastructure:
    annotations: {metallb.io/loadBalancerIPs: "198.19.1.208,2001:db8:1:1::208"}
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: web}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations:
    ingress.cilium.io/service-external-traffic-policy: Local
    metallb.io/loadBalancerIPs: "198.19.1.209,2001:db8:1:1::209"
spec:
  ingressClassName: causeway
  defaultBackend: {service: {name: web, port: {number: 80}}}
`

// buildMetalLB returns the directories of the programs and of the source that
// testbed/thirdparty/metallb pins. The first build takes minutes.
func buildMetalLB(t *testing.T) (programs, source string) {
	goCommand := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "go", append([]string{"-C", "../thirdparty/metallb"}, args...)...)
		var problems strings.Builder
		cmd.Stderr = &problems
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("building MetalLB: %v\n%s", err, &problems)
		}
		return strings.TrimSpace(string(out))
	}
	programs = t.TempDir()
	goCommand("build", "-ldflags=-s -w", "-o", programs+"/", "tool")
	return programs, goCommand("list", "-m", "-f", "{{.Dir}}", "go.universe.tf/metallb")
}

// startMetalLB runs one of MetalLB's programs on a node until the test ends.
func (k *kube) startMetalLB(cluster, node, program string, args ...string) (log func() string) {
	server := regexp.MustCompile(`server: .*`)
	config := k.kubectl("--context", cluster, "config", "view", "--minify", "--flatten")
	api := k.kubectl("--context", cluster, "get", "endpointslice", "kubernetes",
		"-o", "jsonpath={.endpoints[0].addresses[0]}")
	if strings.Contains(api, ":") {
		api = "[" + api + "]"
	}
	kubeconfig := filepath.Join(k.TempDir(), "kubeconfig")
	err := os.WriteFile(kubeconfig, []byte(server.ReplaceAllString(config, "server: https://"+api+":6443")), 0o600)
	if err != nil {
		k.Fatal(err)
	}
	return k.startDaemon(cluster+"/"+node, append([]string{
		program, "--kubeconfig", kubeconfig, "--namespace=default", "--pod-name=metallb", "--port=0",
	}, args...)...)
}

// startDaemon runs a program until the test ends, and prints its log if that fails.
func (k *kube) startDaemon(target string, argv ...string) (log func() string) {
	at, err := testbed.ParseTarget(target)
	if err != nil {
		k.Fatal(err)
	}
	file, err := os.Create(filepath.Join(k.TempDir(), "log"))
	if err != nil {
		k.Fatal(err)
	}
	log = func() string {
		text, _ := os.ReadFile(file.Name())
		return string(text)
	}
	// It stops after its log is printed, or shutdown messages would hide the cause.
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _, _ = k.bed.Exec(ctx, at, argv, testbed.Stdio{Out: file, Err: file}) })
	k.Cleanup(func() {
		if text := log(); k.Failed() {
			k.Logf("%s on %s:\n%s", filepath.Base(argv[0]), target, text[max(0, len(text)-4000):])
		}
		stop()
		running.Wait()
		file.Close()
	})
	return log
}

// startSpeakers returns once MetalLB's speakers know all nodes. Without memberlist,
// one that sees an address before its Node does not announce it.
func (k *kube) startSpeakers(program string, nodes ...string) {
	for _, node := range nodes {
		log := k.startMetalLB("east", node, program, "--node-name="+node)
		k.eventually("the speaker on "+node+" knows all nodes", func() string {
			for _, other := range nodes {
				if !strings.Contains(log(), `"NodeReconciler","end reconcile":"/`+other+`"`) {
					return "it has not logged " + other
				}
			}
			return ""
		})
	}
}

// MetalLB in layer 2 mode leads to a Gateway, an Ingress and transit. The test also
// uses their Services as a cloud's load balancer would.
func TestKubernetesMetalLB(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	programs, source := buildMetalLB(t)
	for name, o := range map[string]testbed.Options{
		"cni":             {Network: testbed.NetworkCNI},
		"chained on IPv6": {Network: testbed.NetworkChained, Underlay: testbed.UnderlayIPv6},
	} {
		t.Run(name, func(t *testing.T) {
			o.Clusters = []string{"east"}
			o.Nodes = 2
			o.Bare = true
			k := ownKubernetes(t, o)
			k.kubectl("label", "node", "node1", "node.kubernetes.io/exclude-from-external-load-balancers=")
			k.kubectl("apply", "--server-side", "-f", filepath.Join(source, "config", "crd", "bases"))
			k.must("install", "--context", "east", "--etcd-members", "1", "--gateway", "--transit", "loadbalancer",
				"--mode", string(o.Network))
			if _, err := k.try(metalLBConfig+"---"+behindMetalLB, "apply", "-f", "-"); err != nil {
				t.Fatal(err)
			}
			k.startSpeakers(filepath.Join(programs, "speaker"), "node1", "node2")
			k.startMetalLB("east", "node1", filepath.Join(programs, "controller"), "--webhook-mode=disabled",
				"--health-probe-port=17400")
			for _, host := range []string{"198.19.1.208", "[2001:db8:1:1::208]", "198.19.1.209", "[2001:db8:1:1::209]"} {
				k.responds("world", host+"/hostname", "web")
			}
			k.checkIPTargets("causeway-gateway-web")
			port := k.kubectl("get", "service", "causeway-ingress-web", "-o", "jsonpath={.spec.healthCheckNodePort}")
			for _, node := range []string{"198.18.1.11", "198.18.1.12"} {
				k.responds("world", node+":"+port+"/healthz", `"localEndpoints":1`)
			}

			k.checkTransitNodes("node2", "node1")
			k.kubectl("label", "node", "node2", "node.kubernetes.io/exclude-from-external-load-balancers=")
			k.kubectl("label", "node", "node1", "node.kubernetes.io/exclude-from-external-load-balancers-")
			k.checkTransitNodes("node1", "node2")
			mac, _ := run(t, k.bed, "east/node1", "ip", "-brief", "link", "show", "eth1")
			k.eventually("the Gateway's address moves to node1", func() string {
				if entry, _ := run(t, k.bed, "world", "ip", "neighbor", "show", "198.19.1.208"); !strings.Contains(
					entry, strings.Fields(mac)[2]) {
					return "the client has " + entry
				}
				return ""
			})
			k.responds("world", "198.19.1.208/hostname", "web")
			k.auditedPermissions("east") // Nothing was denied.
		})
	}
}

// responds waits until an HTTP response has some text.
func (k *kube) responds(from, url, text string) {
	k.Helper()
	k.eventually(url+" responds", func() string {
		if out, code := run(k.T, k.bed, from, "curl", "-gfsS", "--max-time", "3", "http://"+url); code != 0 ||
			!strings.Contains(out, text) {
			return "the response is " + out
		}
		return ""
	})
}

// checkIPTargets checks that a Service's endpoints are node2's agent, at the target
// port, and that they serve.
func (k *kube) checkIPTargets(service string) {
	k.Helper()
	agent := k.system("east", "get", "pods", "-l", "app.kubernetes.io/component=agent",
		"--field-selector", "spec.nodeName=node2", "-o", "jsonpath={.items[0].metadata.name}")
	port := k.kubectl("get", "service", service, "-o", "jsonpath={.spec.ports[0].targetPort}")
	want := fmt.Sprintf("172.29.1.12 %[1]s %[2]s\nfd00:172:29:1::12 %[1]s %[2]s", port, agent)
	k.eventually("the endpoints are "+want, func() string {
		got := k.kubectl("get", "endpointslices", "-l", "kubernetes.io/service-name="+service, "--sort-by=.addressType",
			"-o", `jsonpath={range .items[*]}{.endpoints[*].addresses[0]} {.ports[0].port} `+
				`{.endpoints[*].targetRef.name}{"\n"}{end}`)
		if got != want {
			return "they are " + got
		}
		return ""
	})
	k.responds("east/node1", "172.29.1.12:"+port+"/hostname", "web")
	k.responds("east/node1", "[fd00:172:29:1::12]:"+port+"/hostname", "web")
}

// checkTransitNodes waits until the controller, the agents and MetalLB agree on the
// transit node.
func (k *kube) checkTransitNodes(included, excluded string) {
	k.Helper()
	accepts := func(from, host string) bool {
		if strings.Contains(host, ":") {
			host = "[" + host + "]"
		}
		_, code := run(k.T, k.bed, from, "agnhost", "connect", "--timeout=3s", host+":7970")
		return code == 0
	}
	k.eventually(included+" is the transit node", func() string {
		nodes := k.system("east", "get", "endpointslice", "causeway-transit", "-o", "jsonpath={.endpoints[*].nodeName}")
		address := k.system("east", "get", "service", "causeway-transit", "-o",
			"jsonpath={.status.loadBalancer.ingress[0].ip}")
		switch {
		case nodes != included:
			return "the endpoints are on " + nodes
		case address == "" || !accepts("world", address):
			return "no connection to " + address
		case accepts("east/"+excluded, "127.0.0.1"):
			return excluded + " still runs a relay"
		}
		return ""
	})
}
