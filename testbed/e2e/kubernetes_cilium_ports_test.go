package e2e

import (
	"fmt"
	"strings"
)

// ciliumServer is a pod on west's first node, with node ports, host ports and cluster IPs.
// Its container "sink" prints the datagrams that it gets, and never replies. The pods "near"
// and "far" are clients on that node and on the other one.
const ciliumServer = `
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  nodeSelector: {kubernetes.io/hostname: node1}
  terminationGracePeriodSeconds: 1
  containers:
  - {name: web, image: agnhost, args: [netexec], ports: [{containerPort: 8080, hostPort: 8090}]}
  - name: sink
    image: debian
    command: [perl, -MIO::Socket::INET, -le, '$| = 1; $s = IO::Socket::INET->new(Proto => "udp", LocalPort => 9000); print while defined $s->recv($_, 99)']
    ports: [{containerPort: 9000, hostPort: 8090, protocol: UDP}]
---
{apiVersion: v1, kind: Pod, metadata: {name: near}, spec: {nodeSelector: {kubernetes.io/hostname: node1}, containers: [{name: idle, image: agnhost}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: far}, spec: {nodeSelector: {kubernetes.io/hostname: node2}, containers: [{name: idle, image: agnhost}]}}
`

// ciliumServerService takes a name, whether it is global, an external traffic policy and a node port.
const ciliumServerService = `
---
apiVersion: v1
kind: Service
metadata: {name: %s, annotations: {service.cilium.io/global: "%t"}}
spec:
  type: NodePort
  externalTrafficPolicy: %s
  selector: {app: server}
  ports:
  - {name: web, port: 80, targetPort: 8080, nodePort: %[4]d}
  - {name: sink, port: 80, targetPort: 9000, nodePort: %[4]d, protocol: UDP}
  - {name: echo, port: 81, targetPort: 8081, protocol: UDP}
`

// ciliumBalancers has an external IP on each node, which east reaches over the network, as a load balancer's.
const ciliumBalancers = `
---
apiVersion: v1
kind: Service
metadata: {name: balanced}
spec:
  externalIPs: [` + serverNodesIP + `, ` + otherNodesIP + `]
  selector: {app: server}
  ports:
  - {name: web, port: 80, targetPort: 8080}
  - {name: sink, port: 80, targetPort: 9000, protocol: UDP}
`

const serverNodesIP, otherNodesIP = "172.29.2.111", "172.29.2.112"

// The node with the server, and the other one.
const serverNode, otherNode = "172.29.2.11", "172.29.2.12"

// startServer deploys what the other checks of this file use.
func (m *ciliumMesh) startServer() {
	for ip, node := range map[string]string{serverNodesIP: serverNode, otherNodesIP: otherNode} {
		for _, from := range []string{"east/node1", "east/node2"} {
			if out, code := run(m.T, m.bed, from, "ip", "route", "add", ip, "via", node); code != 0 {
				m.Fatalf("routing %s from %s: %s", ip, from, out)
			}
		}
	}

	m.create("west", ciliumServer+ciliumBalancers+
		fmt.Sprintf(ciliumServerService, "plain", false, "Cluster", 30081)+
		fmt.Sprintf(ciliumServerService, "first", true, "Cluster", 30082)+
		fmt.Sprintf(ciliumServerService, "plain-local", false, "Local", 30083)+
		fmt.Sprintf(ciliumServerService, "second", true, "Local", 30084))
	m.in("west", "wait", "--for=condition=Ready", "pod/server", "pod/near", "pod/far", inTime)

	// A ready pod becomes a backend a moment later.
	for _, service := range []string{"plain", "first", "second"} {
		url := "http://" + m.clusterIP(service) + "/hostname"
		for _, pod := range []string{"near", "far"} {
			m.says("west", "server", "exec", pod, "--", "sh", "-c", `curl -s --max-time 5 "$0"; true`, url)
		}
	}
	m.waitForHostProcesses()
}

// checkPeersAtPorts expects east's pod to keep its identity at west's node ports, host ports and external IPs.
func (m *ciliumMesh) checkPeersAtPorts() {
	m.in("east", "label", "--overwrite", "pod", "client", "app=client")
	keepSource := []string{serverNode + ":30083", serverNode + ":30084", serverNode + ":8090"}
	ports := append([]string{serverNode + ":30081", otherNode + ":30081", serverNode + ":30082", otherNode + ":30082"}, keepSource...)
	ports = append(ports, serverNodesIP+":80", otherNodesIP+":80")
	allGet := func(status string) {
		m.Helper()
		for _, port := range ports {
			m.gets("east", "http://"+port+"/hostname", status)
		}
	}

	allGet("200")
	node := m.in("east", "get", "pod", "client", "-o", "jsonpath={.status.hostIP}")
	for _, port := range keepSource {
		m.says("east", node+":", "exec", "client", "--", "curl", "-sS", "--max-time", "30", "http://"+port+"/clientip")
	}
	for _, port := range []string{":30083", ":30084"} {
		m.gets("east", "http://"+otherNode+port+"/hostname", "000")
	}

	for _, rule := range []struct{ cluster, subject, peer, spec string }{
		{"west", "server", "client", "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: %s}}]}]"},
		{"east", "client", "server", "egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: %s}}]}]"},
	} {
		m.create(rule.cluster, ciliumAbout(rule.subject, fmt.Sprintf(rule.spec, rule.peer)))
		allGet("000")
		m.sendOneWay("denied-in-"+rule.cluster, ports)

		// The client's node is no pod, and stays Cilium's client.
		for _, port := range []string{serverNode + ":30081", otherNode + ":30081", serverNode + ":30083", otherNodesIP + ":80"} {
			if out, _ := run(m.T, m.bed, "east/node1", "curl", "-sS", "--max-time", "30", "http://"+port+"/hostname"); out != "server" {
				m.Errorf("east's node gets %q at %s", out, port)
			}
		}

		m.create(rule.cluster, ciliumAbout(rule.subject, fmt.Sprintf(rule.spec, "another")))
		allGet("200")
		m.sendOneWay("allowed-in-"+rule.cluster, ports)
		for _, port := range ports {
			m.says("west", "allowed-in-"+rule.cluster+" "+port, "logs", "server", "-c", "sink")
		}
		m.in(rule.cluster, "delete", "cnp", rule.subject)
	}

	if got := m.in("west", "logs", "server", "-c", "sink"); strings.Contains(got, "denied") {
		m.Errorf("denied datagrams have arrived:\n%s", got)
	}
}

// ciliumEnvoyCRD stands for the one that Cilium creates if its Envoy is enabled.
const ciliumEnvoyCRD = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumenvoyconfigs.cilium.io}
spec:
  group: cilium.io
  scope: Namespaced
  names: {kind: CiliumEnvoyConfig, plural: ciliumenvoyconfigs}
  versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
`

// checkEnvoyPorts expects Cilium to get east's pod at the ports of an Envoy configuration. This
// Cilium has no Envoy, so a rule that admits only that pod shows who has served it.
func (m *ciliumMesh) checkEnvoyPorts() {
	bothGet := func(status string) {
		m.Helper()
		for _, port := range []string{":30081", ":30082"} {
			m.gets("east", "http://"+otherNode+port+"/hostname", status)
		}
	}
	m.in("east", "label", "--overwrite", "pod", "client", "app=client")
	m.create("west", ciliumAbout("server", "ingress: [{fromEndpoints: [{matchLabels: {app: client, io.cilium.k8s.policy.cluster: east}}]}]"))
	defer m.in("west", "delete", "cnp", "server")
	bothGet("200")

	m.create("west", ciliumEnvoyCRD)
	defer m.in("west", "delete", "crd", "ciliumenvoyconfigs.cilium.io")
	m.in("west", "wait", "--for=condition=Established", "crd/ciliumenvoyconfigs.cilium.io", inTime)
	m.create("west", "{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: login}, spec: {services: [{name: plain}, {name: first}]}}")
	bothGet("000")

	m.in("west", "delete", "ciliumenvoyconfig", "login")
	bothGet("200")
}

// sendOneWay sends one datagram from east's client to each port, with a text and that port.
func (m *ciliumMesh) sendOneWay(text string, ports []string) {
	m.Helper()
	const script = `$text = shift; IO::Socket::INET->new(Proto => "udp", PeerAddr => $_)->send("$text $_") for @ARGV`
	m.in("east", append([]string{"exec", "client", "--", "perl", "-MIO::Socket::INET", "-e", script, text}, ports...)...)
}

// askFromOneSocket sends to the server's echo port at each IP before it reads, for several rounds.
// It prints each reply that is missing or has the wrong source, and then "done".
const askFromOneSocket = `
$s = IO::Socket::INET->new(Proto => "udp");
for $round (1..3) {
	$s->send("echo $_", 0, pack_sockaddr_in(81, inet_aton($_))) for @ARGV;
	for (@ARGV) {
		IO::Select->new($s)->can_read(10) or print("a reply of round $round is missing"), exit;
		($port, $ip) = unpack_sockaddr_in($s->recv($asked, 99));
		$from = inet_ntoa($ip) . ":$port";
		print "the reply for $asked is from $from" if $from ne "$asked:81";
	}
}
print "done"`

// eachClient runs a command in a pod and on the host of both nodes of west, and passes its output to check.
func (m *ciliumMesh) eachClient(command []string, check func(client, out string)) {
	m.Helper()
	for _, pod := range []string{"near", "far"} {
		check("the pod "+pod, m.in("west", append([]string{"exec", pod, "--"}, command...)...))
	}
	for _, node := range []string{"west/node1", "west/node2"} {
		out, _ := run(m.T, m.bed, node, command...)
		check(node, strings.TrimSpace(out))
	}
}

func (m *ciliumMesh) clusterIP(service string) string {
	m.Helper()
	return m.in("west", "get", "service", service, "-o", "jsonpath={.spec.clusterIP}")
}

// checkReplySources uses one socket for Services that share a backend. Cilium balances "plain".
func (m *ciliumMesh) checkReplySources() {
	first := m.clusterIP("first")
	second := m.clusterIP("second")
	plain := m.clusterIP("plain")

	for _, order := range [][]string{{first, second}, {first, plain}, {plain, first, second}} {
		command := append([]string{"perl", "-MIO::Socket::INET", "-MIO::Select", "-le", askFromOneSocket}, order...)
		m.eachClient(command, func(client, out string) {
			if out != "done" {
				m.Errorf("%s, with one socket for %v: %s", client, order, out)
			}
		})
	}
}

// checkWithoutAgents stops west's agents, so that a backend's node must confirm it. Nothing may be lost.
func (m *ciliumMesh) checkWithoutAgents() {
	agents := func(args ...string) string {
		return m.kubectl(append([]string{"--context", "west", "-n", "causeway-system"}, args...)...)
	}
	selectNodes := func(label string) {
		agents("patch", "daemonset/causeway-agent", "--type=merge", "-p",
			`{"spec": {"template": {"spec": {"nodeSelector": {"causeway.test/agent": `+label+`}}}}}`)
	}

	selectNodes(`"nowhere"`)
	defer agents("rollout", "status", "daemonset/causeway-agent", "--timeout=5m")
	defer selectNodes("null")
	m.eventually("the end of west's agents", func() string {
		return agents("get", "pods", "-l", "app.kubernetes.io/component=agent", "-o", "name")
	})

	m.checkReplySources()

	// TCP would hide a lost SYN, so the socket's count of retransmissions tells.
	const connect = `$s = IO::Socket::INET->new(PeerAddr => shift, Timeout => 30) or die $@;
		print unpack("x100 L", getsockopt($s, Socket::IPPROTO_TCP, Socket::TCP_INFO)), " retransmissions"`
	m.eachClient([]string{"perl", "-MIO::Socket::INET", "-le", connect, m.clusterIP("first") + ":80"}, func(client, out string) {
		if out != "0 retransmissions" {
			m.Errorf("%s connects with %s", client, out)
		}
	})
}
