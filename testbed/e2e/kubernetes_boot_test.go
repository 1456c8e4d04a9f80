package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/boot"
	"causeway/k8s/install"
	"causeway/testbed"
)

// bootWait allows for Kubernetes to collect a removed node's pods, and for the
// kubelet's back-off between attempts to mount a volume.
const bootWait = 8 * time.Minute

// senders returns a DaemonSet whose pods call a URL from their first instruction,
// and log each outcome.
func senders(name, url, more string) string {
	return fmt.Sprintf(`
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      terminationGracePeriodSeconds: 1
      %[3]s
      containers:
      - name: sender
        image: agnhost
        command: [sh, -c, "while :; do curl -so /dev/null -m 3 %[2]s && echo sent || echo failed; sleep 3; done"]
`, name, url, more)
}

const denyAll = `
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: deny-all}
spec:
  endpointSelector: {matchExpressions: [{key: app, operator: In, values: [denied, also-denied]}]}
  egressDeny: [{toEntities: [all]}]
`

// create applies objects that stay until the test-bed ends.
func (k *kube) create(manifest string) {
	k.Helper()
	if _, err := k.try(manifest, "apply", "-f", "-"); err != nil {
		k.Fatal(err)
	}
}

// awaitOutput waits until a command's output and error contain all texts.
func (k *kube) awaitOutput(command func() (string, error), texts ...string) {
	k.Helper()
	k.within(bootWait, strings.Join(texts, " and "), func() string {
		out, err := command()
		out = fmt.Sprintln(out, err)
		if slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(out, s) }) {
			return out
		}
		return ""
	})
}

func TestKubernetesBootsFromEmptyNodes(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "iptables")
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 1, Bare: true, Network: testbed.NetworkAWS,
	})
	kubectl := func(args ...string) func() (string, error) {
		return func() (string, error) { return k.try("", args...) }
	}
	own := func(args ...string) { k.kubectl(append([]string{"-n", install.DefaultNamespace}, args...)...) }
	status := func(node string) func() (string, error) {
		return func() (string, error) {
			return k.clustermesh("status", "--verbose", "--context", "east", "--node", node)
		}
	}
	podOn := func(app, node string) (name string) {
		k.within(bootWait, app+" on "+node, func() string {
			name = k.kubectl("get", "pods", "-l", "app="+app, "--field-selector=spec.nodeName="+node, "-o", "name")
			if name == "" {
				return "no pod"
			}
			return ""
		})
		return name
	}
	waits := func(pod string, texts ...string) {
		t.Helper()
		k.awaitOutput(kubectl("get", "events", "--field-selector=involvedObject.name="+strings.TrimPrefix(pod, "pod/")),
			append(texts, "CiliumNetworkPolicy deny-all selects it")...)
	}
	enforced := func(node string) {
		t.Helper()
		k.awaitOutput(kubectl("logs", podOn("allowed", node)), "sent")
		denied := podOn("denied", node)
		k.awaitOutput(kubectl("logs", denied), "failed\nfailed")
		if log := k.kubectl("logs", denied); strings.Contains(log, "sent") {
			t.Errorf("%s ran without its policy:\n%s", denied, log)
		}
	}
	run := func(name, app, node string) {
		k.kubectl("run", name, "--image=agnhost", "--labels=app="+app, `--overrides={"spec":{"nodeName":"`+node+`"}}`)
	}
	runs := func(pod string) {
		k.awaitOutput(kubectl("get", "pod", pod, "-o", "jsonpath={.status.phase}"), "Running")
	}

	driver, err := testbed.StorageDriver(k.bed, "east", "storage")
	if err != nil {
		t.Fatal(err)
	}
	k.kubectl("create", "namespace", "storage")
	k.create(driver)
	k.must("install", "--context", "east", "--mode", "chained", "--etcd-members", "1", "--etcd-storage-class", testbed.DriverClass)
	k.create(denyAll)
	// A tenant can give its pod a system priority class, which must not exempt it.
	vm := fmt.Sprintf("http://%s:%d/", mustState(t, k.bed).Clusters[0].VM, testbed.VMPort)
	k.create(senders("allowed", vm, "") + senders("denied", vm, "priorityClassName: system-node-critical"))

	t.Log("all nodes are replaced")
	tainted := func(key string) testbed.NodeOptions {
		return testbed.NodeOptions{Taints: []testbed.Taint{{Key: key, Effect: "NoExecute"}}}
	}
	old, err := k.bed.Nodes().Replace(t.Context(), "east", "node1", tainted(boot.TaintNotReady))
	if err != nil {
		t.Fatal(err)
	}
	enforced(old)
	k.must("status", "--context", "east", "--wait", bootWait.String())

	t.Log("etcd is down")
	own("scale", "statefulset", install.StoreName, "--replicas=0")
	own("wait", "--for=delete", "pod/"+install.StoreName+"-0", inTime)
	run("novel", "novel", old)
	run("novel-denied", "also-denied", old)
	empty, err := k.bed.Nodes().Add(t.Context(), "east", tainted(boot.TaintCiliumNotReady))
	if err != nil {
		t.Fatal(err)
	}
	runs("novel")
	waits("novel-denied")
	k.kubectl("delete", "pod", "novel-denied", "--wait=false")
	k.awaitOutput(status(old), "pod default/novel runs unattached")
	k.awaitOutput(kubectl("logs", podOn("allowed", empty)), "sent")
	waits(podOn("denied", empty))
	k.awaitOutput(status(empty), "etcd", "pods that started unattached", "default/allowed-")

	t.Log("etcd is back")
	own("scale", "statefulset", install.StoreName, "--replicas=1")
	enforced(empty)
	for node, pod := range map[string]string{old: "novel", empty: "allowed-"} {
		k.awaitOutput(func() (string, error) {
			return k.clustermesh("endpoint", "list", "--context", "east", "--node", node)
		}, "default", pod, "disk-driver")
	}

	t.Log("an agent has a wrong value")
	config := k.kubectl("-n", install.DefaultNamespace, "get", "configmap", install.AgentName, "-o", "yaml")
	if _, err := k.try(strings.Replace(config, `logLevel: "info"`, `logLevel: "loud"`, 1), "replace", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	own("delete", "pods", "-l", "app.kubernetes.io/component=agent", "--field-selector=spec.nodeName="+empty)
	k.awaitOutput(status(empty), "the agent has failed", "loud")
	run("later", "later", empty)
	run("later-denied", "also-denied", empty)
	runs("later")
	waits("later-denied", "the agent has failed")
}
