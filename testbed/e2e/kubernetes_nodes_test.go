package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// hookChart has a workload that leaves a file on its node's disk and in /run,
// and a hook that rejects an upgrade.
var hookChart = map[string]string{
	"Chart.yaml": "{apiVersion: v2, name: hooks, version: 1.0.0}",
	"templates/all.yaml": `
apiVersion: batch/v1
kind: Job
metadata:
  name: check
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [3]}}]
  template:
    spec:
      restartPolicy: Never
      hostNetwork: true
      containers:
      - name: check
        image: busybox
        command: [sh, -c, "echo checked; echo the reason >/dev/termination-log; exit {{ .Values.exit }}"]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{key: pool, operator: Exists}]
      containers:
      - name: web
        image: agnhost
        command: [sh, -c, "echo start >>/disk/starts; echo start >>/volatile/starts; exec /agnhost netexec"]
        readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
        volumeMounts: [{name: disk, mountPath: /disk}, {name: volatile, mountPath: /volatile}]
      volumes:
      - {name: disk, hostPath: {path: /var/lib/causeway, type: DirectoryOrCreate}}
      - {name: volatile, hostPath: {path: /run/causeway, type: DirectoryOrCreate}}
`,
}

// The test-bed supports Helm hooks, drains, and adding and removing nodes, which
// the install tests rely on.
func TestKubernetesNodesComeAndGo(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 3)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 1, Bare: true, Network: testbed.NetworkAWS,
	})
	chart := t.TempDir()
	for name, content := range hookChart {
		file := filepath.Join(chart, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	helm3 := k.helm(3, "east")
	helm4 := k.helm(4, "east")
	for _, h := range []*helm{helm3, helm4} {
		h.chart = chart
		h.namespace = "default"
	}
	helm3.install("exit: 0")
	if out := helm4.rejects("upgrade", "exit: 3"); !strings.Contains(out, "checked") {
		t.Errorf("a rejected upgrade does not show the hook's log:\n%s", out)
	}
	if got := k.kubectl("get", "pods", "-l", "batch.kubernetes.io/job-name", "--field-selector=status.phase=Failed", "-o",
		"jsonpath={..terminated.message}"); got != "the reason" {
		t.Errorf("termination messages %q, want that of one attempt", got)
	}
	helm4.rollback(1)
	helm3.upgrade("exit: 0")

	// await waits for the workload's files on a node, and for cluster DNS there.
	await := func(node, want string) {
		t.Helper()
		k.eventually("the workload on "+node, func() string {
			pod := k.kubectl("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName="+node, "-o", "name")
			got, err := k.try("", "exec", pod, "--", "sh", "-c",
				"getent hosts www.world.example >/dev/null && echo $(wc -l </disk/starts) $(wc -l </volatile/starts)")
			if got != want {
				return fmt.Sprintf("starts on disk and in /run: %q, %v; want %q", got, err, want)
			}
			return ""
		})
	}
	nodes := k.bed.Nodes()
	k.must("testbed", "reboot", "node", "east/node1", "--dir", k.bed.Dir())
	await("node1", "2 1")

	k.must("testbed", "replace", "node", "east/node1", "--drain", "--labels", "pool=new", "--taints",
		"pool=new:PreferNoSchedule", "--dir", k.bed.Dir())
	await("node2", "1 1")

	if name, err := nodes.Replace(t.Context(), "east", "node2", testbed.NodeOptions{}); name != "node3" || err != nil {
		t.Fatalf("replacing the only node: %q, %v", name, err)
	}
	await("node3", "1 1")
	got := k.kubectl("get", "nodes", "-o", "jsonpath={range .items[*]}{.metadata.name} {.status.addresses[0].address} "+
		`{.metadata.labels.pool} {.metadata.labels.topology\.kubernetes\.io/zone} {.spec.taints[*].key}{end}`)
	if want := "node3 172.29.1.13 new east-a pool"; got != want {
		t.Errorf("Nodes: %q, want %q", got, want)
	}
	helm4.uninstall()
}
