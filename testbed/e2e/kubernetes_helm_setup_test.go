package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// installedState changes whenever one of Causeway's workloads or its
// configuration does.
func (k *kube) installedState(cluster string) string {
	k.Helper()
	get := func(args ...string) string {
		return k.kubectl(append([]string{"--context", cluster, "-n", "causeway-system", "get"}, args...)...)
	}
	return get("daemonsets,statefulsets,deployments", "-o", "jsonpath={.items[*].spec}") +
		get("configmaps", "causeway-agent", "causeway-install", "-o", "jsonpath={.items[*].data}")
}

// On Calico, Helm needs the name, the image and the mode. East uses Helm 3, and
// west Helm 4.
func TestKubernetesHelmOnCalico(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 3)
	testenv.Helm(t, 4)
	parallel(t)
	clusters := []string{"east", "west"}
	k := ownKubernetes(t, testbed.Options{
		Clusters: clusters, Nodes: 2, Bare: true, Network: testbed.NetworkCalico,
	})
	releases := []*helm{k.helm(3, "east"), k.helm(4, "west")}
	values := func(h *helm) string {
		return fmt.Sprintf("clusterName: %s\nimage: causeway/clustermesh:v1\nmode: chained\n", h.cluster)
	}
	// Helm itself must show the reason, well before the Job's retries would end.
	rejects := func(h *helm, verb, set, want string) {
		t.Helper()
		_, err := h.try(h.apply(verb, values(h), "--set", set)...)
		if err == nil || !strings.Contains(err.Error(), want) || (!strings.Contains(err.Error(), "PodFailurePolicy") &&
			!strings.Contains(err.Error(), "Job Failed")) {
			t.Fatalf("%s with %s: got %v, want %q\n%s", verb, set, err, want, h.hookLogs())
		}
		t.Log(err)
		if pods := k.kubectl("--context", h.cluster, "-n", h.namespace, "get", "jobs", "--sort-by",
			".metadata.creationTimestamp", "-o", "jsonpath={.items[-1].status.failed}"); pods != "1" {
			t.Errorf("%s with %s: the Job ran %s pods", verb, set, pods)
		}
	}

	rejects(releases[0], "install", "vxlanPort=4789", "such as vxlanPort=4799")
	if agents := k.kubectl("--context", "east", "-n", "causeway-system", "get", "daemonsets", "-o", "name"); agents != "" {
		t.Errorf("a rejected installation created %s", agents)
	}
	releases[0].uninstall()
	for _, h := range releases {
		h.install(values(h))
	}
	k.must("connect", "--context", "east", "--to", "west")
	if out := k.must("peers", "--context", "east"); !strings.Contains(out, "10.2.0.0/16 (real IPs)") {
		t.Errorf("the peers of east are\n%s", out)
	}
	t.Log(k.must("connectivity", "test", "--context", "east", "--context", "west"))
	if out := k.must("values", "--context", "west"); !strings.Contains(out, "vxlanPort: 4799") {
		t.Errorf("the values of west are\n%s", out)
	}

	for i, h := range releases {
		before := k.installedState(h.cluster)
		for _, bad := range [][][2]string{
			{{"clusterName=other", "clusterName: cannot change"}, {"routeByAddress=false", "routeByAddress: cannot change"}},
			{{"mode=cni", "mode: cannot change"}, {"ports.etcdPeer=9962", "ports.etcdPeer: cannot change"}},
		}[i] {
			rejects(h, "upgrade", bad[0], bad[1])
		}
		h.rollback(1)
		if after := k.installedState(h.cluster); after != before {
			t.Errorf("%s changed from\n%s\nto\n%s", h.cluster, before, after)
		}
		if jobs := k.kubectl("--context", h.cluster, "-n", h.namespace, "get", "jobs", "-o", "name"); jobs != "" {
			t.Errorf("%s still has %s", h.cluster, jobs)
		}
		k.auditedPermissions(h.cluster) // Nothing was denied.
	}
}

// Each Helm takes over an installation of the CLI, as docs/use/install.md#gitops
// describes, and then changes it.
func TestKubernetesHandoverToHelm(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 3)
	testenv.Helm(t, 4)
	parallel(t)
	k := bareBed(t, 1, testbed.NetworkCNI)
	releases := []*helm{k.helm(3, "east"), k.helm(4, "west")}
	for _, h := range releases {
		k.must("install", "--context", h.cluster, "--etcd-members=1", "--pod-cidr=10.1.0.0/16,fd00:10:1::/48",
			"--controller-replicas=1", "--agent-pod-labels=team=network", "--mtu=1460")
	}
	k.must("connect", "--context", "east", "--to", "west")
	m := k.mesh("handover", 1, podDrain)
	m.waitAnswers("east", slices.Concat(m.pods("east"), m.pods("west"))...)
	const rate = 10
	stop := m.send("east", "http://shop/hostname", rate)
	began := time.Now()
	for _, h := range releases {
		pods := func(selector string) string {
			return k.kubectl("--context", h.cluster, "-n", h.namespace, "get", "pods", "-l", selector,
				"-o", "jsonpath={.items[*].metadata.uid}")
		}
		before := pods("app.kubernetes.io/component in (agent,store,controller)")
		values := k.must("values", "--context", h.cluster)
		k.must("handover", "--context", h.cluster)
		h.install(values)
		if after := pods("app.kubernetes.io/component in (agent,store,controller)"); after != before {
			t.Errorf("the pods of %s changed from %s to %s", h.cluster, before, after)
		}
		if _, err := k.clustermesh("upgrade", "--context", h.cluster); err == nil ||
			!strings.Contains(err.Error(), "use helm upgrade") {
			t.Errorf("upgrade by the CLI: %v", err)
		}
		// Helm can change and remove what the CLI has set.
		h.upgrade(strings.Replace(values, "agent:\n  podLabels:\n    team: network\n", "", 1),
			"--set", "limits.peerEntries=100000")
		k.kubectl("--context", h.cluster, "-n", h.namespace, "rollout", "status", "daemonset/causeway-agent", inTime)
		if left := pods("team=network"); left != "" {
			t.Errorf("pods of %s still have the CLI's label: %s", h.cluster, left)
		}
	}
	k.wantAllAnswered("the handover", stop(), rate, time.Since(began))

	// The limit applies to pods: 1460 bytes less WireGuard's and VXLAN's overhead.
	if out := k.must("status", "--context", "west", "-o", "json"); !strings.Contains(out, `"podMTU": 1342`) {
		t.Errorf("the status of west is\n%s", out)
	}
	if _, err := k.clustermesh("svid", "list", "--context", "west"); err == nil ||
		!strings.Contains(err.Error(), "set the Helm value workloadIdentity.enabled=true") {
		t.Errorf("the advice for a release: %v", err)
	}
	authority := func() string {
		return k.kubectl("--context", "west", "-n", "causeway-system", "get", "secret", "causeway-authority",
			"-o", `jsonpath={.data.ca\.crt}`)
	}
	had := authority()
	k.must("disconnect", "east", "--context", "west")
	k.must("upgrade", "--context", "west", "--new-authority")
	if authority() == had {
		t.Error("the release still has its CA")
	}
	k.must("connect", "--context", "east", "--to", "west")
}
