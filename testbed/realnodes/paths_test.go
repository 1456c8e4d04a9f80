package realnodes

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/releases"
)

// A denial is a form of deny rule. Each cluster applies it.
type denial struct {
	name string
	// kind and spec are those of the policy. PEER stands for the value in peerOf.
	kind, spec string
	denies     func(path) bool
}

const (
	clusterPolicy = "apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy"
	ciliumPolicy  = "apiVersion: cilium.io/v2\nkind: CiliumNetworkPolicy"
	hostPolicy    = "apiVersion: cilium.io/v2\nkind: CiliumClusterwideNetworkPolicy"

	webPods = "{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}}"
	badPods = "{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: bad}}}}"
	// openWeb begins a Cilium policy that admits whatever it does not deny.
	openWeb = "endpointSelector: {matchLabels: {app: web}}, ingress: [{fromEntities: [all]}], "
)

var peerOf = map[string]string{"east": "west", "west": "east", "north": "east"}

// atWeb returns the verdicts of a rule on the pod web.
func atWeb(selects func(from caller, home string) bool) func(path) bool {
	return func(p path) bool { return p.to != toNodeServer && selects(p.from, p.home) }
}

var deniesBadPods = atWeb(func(from caller, _ string) bool { return from.app == "bad" })

var denials = []denial{
	{
		"Admin deny-all", clusterPolicy,
		"tier: Admin, priority: 1, subject: " + webPods + ", ingress: [{action: Deny, from: [{namespaces: {}}]}]",
		atWeb(func(from caller, _ string) bool { return from.app != "" }),
	},
	{
		"Baseline deny by label", clusterPolicy,
		"tier: Baseline, priority: 1, subject: " + webPods + ", ingress: [{action: Deny, from: [" + badPods + "]}]",
		deniesBadPods,
	},
	{"ingressDeny by label", ciliumPolicy, openWeb + "ingressDeny: [{fromEndpoints: [{matchLabels: {app: bad}}]}]", deniesBadPods},
	{
		"ingressDeny of a peer", ciliumPolicy,
		openWeb + "ingressDeny: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: PEER}}]}]",
		atWeb(func(from caller, home string) bool { return from.app != "" && from.cluster == peerOf[home] }),
	},
	{
		"ingressDeny by CIDR", ciliumPolicy, openWeb + "ingressDeny: [{fromCIDR: [" + kubeadm.OutsideAddress + "/32]}]",
		atWeb(func(from caller, _ string) bool { return from.cluster == "" }),
	},
	{
		"Admin egress deny", clusterPolicy,
		"tier: Admin, priority: 1, subject: " + badPods + ", egress: [{action: Deny, to: [" + webPods + "]}]",
		deniesBadPods,
	},
	{
		"egressDeny by label", ciliumPolicy,
		"endpointSelector: {matchLabels: {app: bad}}, egress: [{toEntities: [all]}], " +
			"egressDeny: [{toEndpoints: [{matchLabels: {app: web}}]}]",
		deniesBadPods,
	},
	{
		"host firewall", hostPolicy,
		"nodeSelector: {}, enableDefaultDeny: {ingress: false}, " +
			`ingressDeny: [{fromEndpoints: [{matchLabels: {app: bad}}], toPorts: [{ports: [{port: "8080"}]}]}]`,
		func(p path) bool { return p.to == toNodeServer && p.from.app == "bad" },
	},
}

// TestPaths checks that a deny rule denies on every path, and nothing else. East is in cni mode, and
// west is chained. They have the same CIDRs. North is the third cluster, and first runs the previous release.
func TestPaths(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t,
		kubeadm.Cluster{Name: "east", Nodes: 2},
		kubeadm.Cluster{Name: "west", Nodes: 2, Network: kubeadm.PTP},
		kubeadm.Cluster{Name: "north", Nodes: 1, PodCIDR: "10.246.0.0/16"},
	)

	previous := b.push(releases.Program(t, releases.Latest), version.Previous, "")
	b.clustermesh("north", "install", "--image", previous.image)
	image := b.install(map[string]string{"east": "", "west": "--mode chained"})
	deployPaths(b)
	b.clustermesh("east", "connect", "--to", "west")
	b.clustermesh("east", "connect", "--to", "north")
	b.awaitHealthy()

	paths := slices.Concat(pathsTo(b, "east"), pathsTo(b, "west"))
	b.part("beside the previous release", func(b bed) {
		awaitAllPaths(b, slices.Concat(paths, pathsTo(b, "north")))
	})

	t.Log(b.run("workstation", "sh", "-c", "clustermesh upgrade --context north --dry-run 2>&1 >/dev/null"))
	b.clustermesh("north", "upgrade", "--image", image)
	b.awaitHealthy()
	b.stage("no rule", func(b bed) { awaitAllPaths(b, paths) })

	for _, d := range denials {
		b.part(d.name, func(b bed) { d.test(b, paths) })
	}
}

func deployPaths(b bed) {
	type pod struct{ Name, App, Node string }
	var names []string
	for _, c := range b.Clusters {
		names = append(names, c.Name)
	}

	b.run("outside", "sysctl", "-w", "net.ipv4.ip_forward=1")
	for _, name := range names {
		first := name + "-1"
		last := lastNode(b, name)
		b.apply(name, "clusternetworkpolicies.yaml", nil)
		b.apply(name, "paths.yaml", map[string]any{"Cluster": name, "Clusters": names, "Pods": []pod{
			{"good", "good", first}, {"bad", "bad", first},
			{"near", "bad", last.Name}, {"web", "web", last.Name}, {"host", "host", last.Name},
		}})
	}

	for i, name := range names {
		assignBalancerIP(b, name, "web", balancerIP(toBalancer, i))
		assignBalancerIP(b, name, "proxied", balancerIP(toL7Balancer, i))
		assignBalancerIP(b, peerOf[name], "l4-"+name, balancerIP(toPeersBalancer, i))
	}

	for _, name := range names {
		b.awaitPods(name)
	}
}

// assignBalancerIP makes the outside host a Service's load balancer.
func assignBalancerIP(b bed, cluster, service, ip string) {
	b.run("outside", "ip", "route", "add", ip, "via", lastNode(b, cluster).Address().String())
	b.kubectl(cluster, "patch", "service", service, "--subresource=status",
		"-p", fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q}]}}}`, ip))
}

// awaitAllPaths keeps a path that never works from passing as denied.
func awaitAllPaths(b bed, paths []path) {
	b.eventually("all paths", func() error {
		return wrongCells(measurePaths(b, paths), func(path) bool { return false })
	})
}

// test measures once: a wrong result gets no second attempt.
func (d denial) test(b bed, paths []path) {
	for _, c := range b.Clusters {
		spec := strings.ReplaceAll(d.spec, "PEER", peerOf[c.Name])
		b.must(b.Apply(b.t.Context(), c.Name, d.kind+"\nmetadata: {name: denial}\nspec: {"+spec+"}"))

		_, kind, _ := strings.Cut(d.kind, "kind: ")
		defer b.kubectl(c.Name, "delete", kind, "denial")
	}
	for _, c := range b.Clusters {
		b.clustermesh(c.Name, "policy", "status", "--wait=2m")
	}

	if strings.Contains(d.spec, "fromCIDR") {
		paths = slices.DeleteFunc(slices.Clone(paths), path.hidesAddress)
	}

	takeDatagrams(b, paths)
	results := measurePaths(b, paths)
	b.t.Logf("%d cells", len(results))
	if err := wrongCells(results, d.denies); err != nil {
		b.t.Error(err)
	}
	wantDatagrams(b, paths, d.denies)
	wantExplained(b, paths, d.denies)
}
