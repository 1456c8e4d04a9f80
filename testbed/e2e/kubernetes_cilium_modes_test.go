package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Causeway is installed beside a real Cilium that closes every pod, and then follows
// the changes of its ConfigMap.
func TestKubernetesCiliumPolicyModes(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	m := newCiliumMesh(t, testbed.NetworkCilium, testbed.Options{Nodes: 1})
	configure := func(data string) {
		m.system("patch", "configmap/cilium-config", "--type=merge", "-p", `{"data": {`+data+`}}`)
	}
	prints := func(want string, args ...string) {
		t.Helper()
		m.eventually(args[0]+" prints "+want, func() string {
			out, _ := m.clustermesh(append(args, "--context", "west")...)
			if !strings.Contains(out, want) {
				return "it prints " + out
			}
			t.Logf("%s:\n%s", args, out)
			return ""
		})
	}
	// Under always, Cilium admits the kubelet only to pods with an ingress rule, and a
	// pod that is not ready is not exported.
	m.in("west", "patch", "deployment/shop", "--type=json", "-p",
		`[{"op": "remove", "path": "/spec/template/spec/containers/0/readinessProbe"}]`)
	m.in("west", "rollout", "status", "deployment/shop", inTime)
	m.eventually("the end of the pod with a probe", func() string {
		return m.in("west", "get", "pod", m.west[0], "--ignore-not-found", "-o", "name")
	})
	m.west = m.pods("west")
	inside := "http://" + m.in("west", "get", "pod", m.west[0], "-o", "jsonpath={.status.podIP}") + ":8080/hostname"
	m.gets("west", inside, "200")
	m.create("west", written("CiliumClusterwideNetworkPolicy", "system", "endpointSelector: {matchLabels: "+
		"{io.kubernetes.pod.namespace: kube-system}}, ingress: [{fromEntities: [cluster]}], egress: [{toEntities: [all]}]"))
	configure(`"enable-policy": "always"`)
	m.system("rollout", "restart", "daemonset/cilium")
	m.system("rollout", "status", "daemonset/cilium", "--timeout=5m")
	m.gets("west", inside, "000")
	// A tenant's ConfigMap must have no effect.
	m.in("west", "create", "configmap", "cilium-config", "--from-literal=enable-policy=never")

	m.install()
	const always = "mode always, following Cilium (kube-system/cilium-config)"
	prints(always, "status", "--verbose")
	prints(always, "upgrade", "--dry-run")
	toWest := m.remoteURL("east") + "/hostname"
	toEast := m.remoteURL("west") + "/hostname"
	m.gets("east", toWest, "000")
	m.gets("west", toEast, "000")
	prints("isolated by PolicyMode always", "policy", "drops")
	m.create("west", ciliumAbout("shop", "ingress: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: east}}]}]"))
	m.gets("east", toWest, "200")
	m.in("west", "delete", "cnp", "shop")
	m.gets("east", toWest, "000")
	if out, err := m.clustermesh("connectivity", "test", "--context", "east", "--context", "west"); err != nil {
		t.Errorf("%v\n%s", err, out)
	}

	configure(`"enable-policy": "default"`)
	m.gets("east", toWest, "200")
	m.create("west", ciliumAbout("shop", "ingress: [{}]"))
	m.gets("east", toWest, "000")
	configure(`"policy-audit-mode": "true"`)
	m.gets("east", toWest, "200")
	prints("audited", "policy", "list")
	configure(`"enable-policy": "never", "policy-audit-mode": "false"`)
	prints("not enforced", "policy", "list")
	m.gets("east", toWest, "200")
	m.gets("west", toEast, "200")

	m.system("delete", "configmap", "cilium-config")
	m.gets("west", toEast, "000")
	prints("there is no ConfigMap cilium-config", "status", "--verbose")
	m.must("upgrade", "--context", "west", "--policy-mode", "default")
	m.gets("west", toEast, "200")
	m.gets("east", toWest, "000")
}
