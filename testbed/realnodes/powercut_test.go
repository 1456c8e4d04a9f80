package realnodes

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"causeway/testbed/internal/kubeadm"
)

const (
	// lowRate is the connections per second of a load that only looks for wrong pods.
	lowRate = 20

	controllerManager     = "/etc/kubernetes/manifests/kube-controller-manager.yaml"
	heldControllerManager = "/etc/kubernetes/kube-controller-manager.yaml"

	// checkPath is the only path that the test itself requests from a tenant.
	checkPath = "/check"
)

// powerCut cuts the power of a cluster under its peer's traffic. It returns without
// its controller manager, so its EndpointSlices still list the former backends, while
// another namespace's pods have their IPs. The peer's second node has no agent
// meanwhile, and learns nothing of all this.
func powerCut(b bed, victim, peer string) {
	controlPlane := b.Nodes(victim)[0]
	worker := b.Nodes(victim)[1]
	informed := b.Nodes(peer)[0]
	uninformed := b.Nodes(peer)[1]

	b.apply(peer, "client.yaml", uninformed.Name)
	b.awaitServers(clientOn(uninformed), l4URL, nodeNames(b)...)
	b.awaitServers(clientOn(uninformed), l7URL, nodeNames(b)...)
	restoreAgent := removeSecondAgent(b, peer)

	l4 := b.startLoad("L4", informed, l4URL, fullRate)
	l7 := b.startLoad("lb-l7", informed, l7URL, lowRate)
	staleL4 := b.startLoad("L4 without an agent", uninformed, l4URL, lowRate)
	staleL7 := b.startLoad("lb-l7 without an agent", uninformed, l7URL, lowRate)
	loads := []*load{l4, l7, staleL4, staleL7}
	oldIPs := readyBackends(b, worker)

	began := time.Now()
	b.run(controlPlane.Name, "mv", controllerManager, heldControllerManager)
	b.cutPower(victim)
	b.awaitSuccess(time.Now(), detection, l4, l7)
	wantAllConnected(b, began, l4, staleL4)

	returned := time.Now()
	b.must(controlPlane.Start(b.t.Context()))
	awaitAPIServers(b)
	bootWithTenants(b, worker)
	awaitTenantsAt(b, clientOn(informed), oldIPs)
	b.awaitAttempts(detection, loads...)

	if listed := readyBackends(b, worker); !slices.Equal(listed, oldIPs) {
		b.t.Fatalf("the EndpointSlices list %v, and no longer the tenants' IPs %v", listed, oldIPs)
	}
	wantNoRequestAtTenants(b, worker, len(oldIPs))

	b.kubectl(victim, "-n", "other", "delete", "pods", "--all", "--wait=false")
	b.run(controlPlane.Name, "mv", heldControllerManager, controllerManager)
	restoreAgent()
	awaitAllBackends(b)
	b.awaitServers(clientOn(uninformed), l4URL, nodeNames(b)...)
	b.awaitServers(clientOn(uninformed), l7URL, nodeNames(b)...)

	wantOnlyBackends(b, loads...)
	wantNoFailure(b, "the cluster's return", returned, l4, l7)
	for _, l := range []*load{staleL4, staleL7} {
		b.t.Logf("%s, during the cluster's return: %v", l.name, l.summary(returned))
	}
}

// removeSecondAgent removes the agent's pod from a cluster's second node, until restore
// is called. The proxy and WireGuard keep running.
func removeSecondAgent(b bed, cluster string) (restore func()) {
	patch := func(strategy, hostname string) {
		const format = `{"spec": {"updateStrategy": {"type": %q}, "template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": %s}}}}}`
		b.kubectl(cluster, "-n", "causeway-system", "patch", "daemonset/causeway-agent", "-p", fmt.Sprintf(format, strategy, hostname))
	}

	// With OnDelete, the first node keeps its pod.
	patch("OnDelete", `"`+cluster+`-1"`)
	b.eventually("the end of the agent on "+cluster+"-2", func() error {
		pods := b.kubectl(cluster, "-n", "causeway-system", "get", "pods", "--field-selector=spec.nodeName="+cluster+"-2", "-o", "name")
		if strings.Contains(pods, "causeway-agent") {
			return fmt.Errorf("the node has %s", pods)
		}
		return nil
	})
	return func() { patch("RollingUpdate", "null") }
}

// readyBackends returns the IPs that the EndpointSlices list as ready on a node.
func readyBackends(b bed, n kubeadm.Node) []string {
	const format = `jsonpath={range .items[*].endpoints[?(@.conditions.ready==true)]}{.nodeName},{.addresses[0]} {end}`
	out := b.kubectl(n.Cluster, "get", "endpointslices", "-l", "kubernetes.io/service-name in (l4, l7)", "-o", format)

	var ips []string
	for endpoint := range strings.FieldsSeq(out) {
		if ip, found := strings.CutPrefix(endpoint, n.Name+","); found {
			ips = append(ips, ip)
		}
	}
	if len(ips) == 0 {
		b.t.Fatalf("%s has no ready backend among %s", n.Name, out)
	}

	slices.Sort(ips)
	return slices.Compact(ips)
}

// bootWithTenants boots a node on which tenants take every IP, in whatever order the
// IPs are allocated. Its former pods are deleted first, as an administrator does on a
// dead node, and without a controller manager nothing replaces them.
func bootWithTenants(b bed, n kubeadm.Node) {
	b.kubectl(n.Cluster, "delete", "pods", "--field-selector=spec.nodeName="+n.Name, "--force")

	// No IPAM gives a pod the network's, the gateway's or the broadcast address.
	cluster := slices.IndexFunc(b.Clusters, func(c kubeadm.Cluster) bool { return c.Name == n.Cluster })
	mostPods := 1<<(32-b.Clusters[cluster].NodeMask) - 3
	b.must(b.Apply(b.t.Context(), n.Cluster, b.render("tenants.yaml", map[string]any{"Node": n.Name, "Count": mostPods})))
	b.must(n.Start(b.t.Context()))
}

// awaitTenantsAt waits until a tenant responds at each IP. That proves both the reuse
// of the IPs, and that the mesh carries packets to them again.
func awaitTenantsAt(b bed, client string, ips []string) {
	for _, ip := range ips {
		b.awaitServers(client, "http://"+ip+":8080"+checkPath, "tenant")
	}
}

// wantNoRequestAtTenants also finds the requests whose responses were lost.
func wantNoRequestAtTenants(b bed, n kubeadm.Node, reused int) {
	const logs = "/var/log/pods/other_*/main/*.log"
	checked := strings.Fields(b.run(n.Name, "sh", "-c", "grep -l "+checkPath+" "+logs))
	if len(checked) != reused {
		b.t.Errorf("%d tenants got the test's own requests, but these logged them: %v", reused, checked)
	}

	lines := strings.Split(b.run(n.Name, "sh", "-c", "cat "+logs), "\n")
	lines = slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, checkPath) })
	if len(lines) > 0 {
		b.t.Errorf("tenants logged %d of the Services' requests, such as %s", len(lines), lines[0])
	}
}

// wantOnlyBackends requires that no other pod has responded. That could also be CoreDNS,
// which has the same port.
func wantOnlyBackends(b bed, loads ...*load) {
	for _, l := range loads {
		wrong := map[string]int{}
		for _, a := range l.since(time.Time{}) {
			// A proxy that reaches no backend responds itself.
			unanswered := a.Status == 0 || a.Status >= http.StatusBadGateway
			if !unanswered && !slices.Contains(nodeNames(b), a.Server) {
				wrong[fmt.Sprintf("%d from %q", a.Status, a.Server)]++
			}
		}
		if len(wrong) > 0 {
			b.t.Errorf("%s got responses from outside the Service: %v", l.name, wrong)
		}
	}
}
