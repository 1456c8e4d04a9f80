package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/k8s/boot"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// leftOn lists Causeway's leftovers on a node of east, apart from its state
// directory.
func (k *kube) leftOn(node string) (left []string) {
	k.Helper()
	in := k.bed.Internals()
	host := in.Path("east", node, "host")
	for _, pattern := range []string{
		filepath.Join(in.CNI("east", node, "conf"), "*causeway*"), filepath.Join(in.CNI("east", node, "bin"), "causeway*"),
		filepath.Join(host, "run", "agent*"), filepath.Join(in.BPFFS("east", node), "causeway"),
		filepath.Join(mustState(k.T, k.bed).CgroupRoot, plan.CgroupNode("east", node), "causeway"),
	} {
		names, _ := filepath.Glob(pattern)
		for _, name := range names {
			left = append(left, filepath.Base(filepath.Dir(name))+"/"+filepath.Base(name))
		}
	}
	out, err := exec.CommandContext(k.Context(), "ip", "netns", "exec", in.NodeNS("east", node), "sh", "-c",
		"ip -o link; ip rule; ip route show table all; nft list tables || true").CombinedOutput()
	if err != nil {
		k.Fatalf("%v: %s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		line, _, _ = strings.Cut(line, "link-netns")
		if strings.Contains(line, "causeway") {
			left = append(left, line)
		}
	}
	if taints := k.kubectl("get", "node", node, "-o", "jsonpath={.spec.taints}"); strings.Contains(taints, "causeway") {
		left = append(left, taints)
	}
	return left
}

// runDeleteHooks does what Argo CD does for a deletion that does not cascade: it runs
// the hooks, and deletes only those.
func (h *helm) runDeleteHooks() {
	h.k.Helper()
	var access, jobs string
	for object := range strings.SplitSeq(h.must("get", "hooks", h.release), "\n---\n") {
		switch {
		case !strings.Contains(object, "pre-delete") && !strings.Contains(object, "post-delete"):
		case strings.Contains(object, "\nkind: Job\n"):
			jobs += object + "\n---\n"
		default:
			access += object + "\n---\n"
		}
	}
	for _, step := range [][]string{
		{access + jobs, "create"}, {jobs, "wait", "--for=condition=Complete", inTime}, {jobs + access, "delete"},
	} {
		if _, err := h.k.try(step[0], append(step[1:], "--context", h.cluster, "-f", "-")...); err != nil {
			h.k.Fatalf("%v\n%s", err, h.hookLogs())
		}
	}
}

func TestKubernetesHelmUninstallCleansNodes(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "iptables")
	testenv.Helm(t, 3)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 2, Bare: true, Network: testbed.NetworkCalico,
	})
	const values = "clusterName: east\nmode: chained\netcd: {members: 1, nodes: [node1]}\n"
	pods := 0
	podStarts := func(node string) {
		t.Helper()
		pods++
		name := fmt.Sprint("pod", pods)
		k.kubectl("run", name, "--image=agnhost", `--overrides={"spec":{"nodeName":"`+node+`"}}`)
		k.kubectl("wait", "--for=condition=Ready", "pod/"+name, inTime)
	}
	isClean := func(node string, except ...string) {
		t.Helper()
		if left := k.leftOn(node); !slices.Equal(left, except) {
			t.Errorf("left on %s: %q, want %q", node, left, except)
		}
		podStarts(node)
	}

	t.Log("an install fails, because Calico has the agents' VXLAN port")
	k.kubectl("taint", "node", "node2", boot.TaintNotReady+":NoSchedule")
	helm3 := k.helm(3, "east")
	helm4 := k.helm(4, "east")
	failed := make(chan error, 1)
	arguments := helm3.apply("install", values+"vxlanPort: 4789\nsetup: {check: false}", "--atomic", "--timeout=150s")
	go func() { _, err := helm3.try(arguments...); failed <- err }()
	k.awaitOutput(func() (string, error) {
		return k.try("", "-n", install.DefaultNamespace, "logs", "-l", "app.kubernetes.io/component=agent", "-c", "agent")
	}, "4789")
	podStarts("node1")
	if err := <-failed; err == nil || !strings.Contains(err.Error(), "has been uninstalled") {
		t.Fatalf("helm install --atomic: %v", err)
	}
	isClean("node1")
	isClean("node2")

	t.Log("a release that works is uninstalled while a node is down")
	helm4.install(values + "gateway: {enabled: true}\naddressPool: [172.29.1.200-172.29.1.210]\n")
	k.apply("east", `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: causeway, listeners: [{name: http, port: 80, protocol: HTTP}]}}`)
	k.kubectl("create", "service", "loadbalancer", "plain", "--tcp=80")
	gateways := func() string {
		return k.kubectl("get", "gatewayclasses,services", "-o",
			`jsonpath={range .items[*]}{.metadata.name}={.status.loadBalancer.ingress[*].ip},{end}`)
	}
	k.eventually("two addresses from the pool", func() string {
		if got := gateways(); strings.Count(got, "=172.29.1.2") != 2 {
			return got
		}
		return ""
	})
	before := gateways()
	helm4.runDeleteHooks()
	k.kubectl("-n", install.DefaultNamespace, "get", "deployment", install.ControllerName)
	if after := gateways(); after != before {
		t.Errorf("the hooks alone changed %q to %q", before, after)
	}
	podStarts("node1")
	if left := k.leftOn("node1"); len(left) < 6 {
		t.Fatalf("the test sees only this of an installation: %q", left)
	}
	node2 := testbed.Victim{Kind: "node", Cluster: "east", Node: "node2"}
	if err := k.bed.Kill(t.Context(), node2); err != nil {
		t.Fatal(err)
	}
	k.kubectl("wait", "--for=condition=Ready=Unknown", "node/node2", inTime)
	helm4.uninstall()
	if got := gateways(); got != "kubernetes=,plain=," {
		t.Errorf("left of the gateway and the pool: %s", got)
	}
	// The test-bed's runtime deletes pods with their cached configuration, as CRI-O does.
	const plugin = "bin/causeway-cni"
	isClean("node1", plugin)
	k.kubectl("delete", "pods", "--field-selector=spec.nodeName=node1", inTime)
	if got := k.kubectl("get", "events", "--field-selector=reason=CausewayNotRemoved"); !strings.Contains(got, "node/node2") {
		t.Errorf("no Event for the node that is down: %s", got)
	}
	if got := k.kubectl("-n", install.DefaultNamespace, "get", "daemonsets,jobs,roles", "-o", "name"); got != "" {
		t.Errorf("left in the namespace: %s", got)
	}

	t.Log("the CLI cleans that node, even without stored options")
	if err := k.bed.Start(t.Context(), node2); err != nil {
		t.Fatal(err)
	}
	k.kubectl("wait", "--for=condition=Ready", "node/node2", inTime)
	k.kubectl("-n", install.DefaultNamespace, "delete", "configmap", install.OptionsName)
	if out := k.must("uninstall", "--context", "east", "--yes"); !strings.Contains(out, "causeway-cni") {
		t.Errorf("it does not say what remains:\n%s", out)
	}
	isClean("node2", plugin)
}
