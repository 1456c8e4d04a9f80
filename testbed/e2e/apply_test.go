package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// applicationFiles has an application's files by name. Its Service's pods are those of an applyBed.
var applicationFiles = map[string]string{
	"web.yaml": `apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: web, ports: [{name: http, containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: http}]}
---
{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: web}}
`,
	"ingress.yaml": `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
`,
	"policies/deny.yaml": `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: closed}}, policyTypes: [Ingress]}
`,
}

func TestApplicationAppliesAsItIs(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := newApplyBed(t)

	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "policies"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range applicationFiles {
		bedtest.WriteFile(t, filepath.Join(dir, name), text)
	}

	// This pod's label overrides the Deployment's number.
	b.pod(testbed.PodSpec{
		Cluster: "west", Node: "node2", Name: "other", ReadyPort: 9090,
		Labels:  map[string]string{"app": "shop", identity.PortLabels + "http": "TCP-9090"},
		Command: []string{"clustermesh", "testbed", "serve", "--name", "other", "--listen", ":9090"},
	})

	b.command("east/node1", "clustermesh", "apply", "-f", dir, "--dry-run")
	for _, cluster := range []string{"east", "west"} {
		var report struct {
			Objects []struct {
				Kind, Action string
				Warnings     []string
			}
		}
		out := b.command(cluster+"/node1", "sh", "-c", `clustermesh apply -f "$0" -o json 2>/dev/null`, dir)

		const want = "[{NetworkPolicy created []} {Ingress created []} {Service created []} {ServiceExport created []}]"
		if err := json.Unmarshal([]byte(out), &report); err != nil || fmt.Sprint(report.Objects) != want {
			t.Fatalf("apply in %s: %v\n%s", cluster, err, out)
		}
	}

	east, _ := clusterOf(mustState(t, b.bed), "east")
	node := east.Nodes[1].Address
	b.await(node, "http://shop.example/?[1-40]", `"servedBy":"east"`, `"servedBy":"west"`, `"servedBy":"other"`)

	if out := b.command("east/node1", "clustermesh", "delete", "-f", dir); strings.Count(out, " deleted\n") != 4 {
		t.Errorf("delete printed:\n%s", out)
	}
	if out := b.command("east/node1", "clustermesh", "apply", "-f", dir, "--dry-run"); strings.Count(out, " created") != 4 {
		t.Errorf("after delete, a dry run printed:\n%s", out)
	}
}
