package e2e

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/testbed"
)

// ledgerNamespace has 39 characters.
const ledgerNamespace = "payments-settlement-reconciliation-prod"

// ledgerService returns one of 40 names that differ only near their ends.
func ledgerService(i int) string {
	return fmt.Sprintf("transaction-ledger-database-%02d-%s", i/2, []string{"primary", "replica"}[i%2])
}

// ledgerObjects are a server that admits only its own namespace, a client, and a Service that
// is neither global nor used. The client in "outsiders" is denied.
const ledgerObjects = `
{apiVersion: v1, kind: Namespace, metadata: {name: TEAM}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: outsiders}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: readers, namespace: TEAM}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects:
- {kind: ServiceAccount, name: default, namespace: TEAM}
- {kind: ServiceAccount, name: causeway-reader, namespace: default}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: bookkeeping-storage-engine-postgres, namespace: TEAM}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: e2e-test-images/agnhost:2.53, args: [netexec]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: admit-only-the-settlement-workloads, namespace: TEAM}
spec:
  podSelector: {matchLabels: {app: ledger}}
  ingress: [{from: [{podSelector: {}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: archive, namespace: TEAM}
spec: {selector: {app: ledger}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: archive, namespace: outsiders}
spec: {selector: {app: archive}, ports: [{port: 80}]}
`

const ledgerClient = `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[2]s, namespace: %[1]s}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: client
        image: busybox
        command: [sh, -c, "while sleep 2; do curl -s -m 1 http://%[3]s/hostname; done"]
`

const ledgerGlobalService = `---
apiVersion: v1
kind: Service
metadata:
  name: %s
  namespace: TEAM
  annotations: {service.cilium.io/global: "true", service.cilium.io/affinity: local}
spec: {selector: {app: ledger}, ports: [{port: 80, targetPort: 8080}]}
`

// ledgerManifest gives each cluster's client a name of its own.
func ledgerManifest(cluster string) string {
	manifest := ledgerObjects
	for i := range 40 {
		manifest += fmt.Sprintf(ledgerGlobalService, ledgerService(i))
	}
	manifest += fmt.Sprintf(ledgerClient, "TEAM", "nightly-settlement-processor-"+cluster, ledgerService(0))
	if cluster == "east" {
		manifest += fmt.Sprintf(ledgerClient, "outsiders", "scanner", ledgerService(1)+".TEAM")
	}
	return strings.ReplaceAll(manifest, "TEAM", ledgerNamespace)
}

// uiTab is a browser on one UI.
type uiTab struct {
	*browser.Page
	t *testing.T
	// base is the UI's URL without the last slash.
	base string
}

func newUITab(t *testing.T, base string) uiTab {
	tab := uiTab{browser.Start(t), t, strings.TrimSuffix(base, "/")}
	t.Cleanup(func() {
		if messages := tab.Console(); len(messages) > 0 {
			t.Errorf("the browser's console: %q", messages)
		}
	})
	return tab
}

// see opens a page, and waits until it has all texts.
func (tab uiTab) see(path string, texts ...string) {
	tab.t.Helper()
	tab.Open(tab.base + path)
	for _, text := range texts {
		tab.WaitText("body", text)
	}
}

// lacks checks the current page, including its attributes.
func (tab uiTab) lacks(texts ...string) {
	tab.t.Helper()
	page := tab.Eval("document.documentElement.outerHTML")
	for _, text := range texts {
		if i := strings.Index(page, text); i >= 0 {
			tab.t.Errorf("%s has %q: %s", tab.Eval("location.href"), text, page[max(0, i-200):min(len(page), i+200)])
		}
	}
}

// checkLayout opens each page on a laptop and on a phone. None may have a hidden text.
func (tab uiTab) checkLayout(name string, hidden ...string) {
	tab.t.Helper()
	for _, width := range []int64{1280, 390} {
		tab.Resize(width, 800)
		for page, path := range map[string]string{
			"overview": "/", "services": "/services", "policies": "/policies",
			"service": "/service?name=" + ledgerNamespace + "/" + ledgerService(1),
			"flows":   "/flows?verdict=dropped",
			"map":     "/map?select=east/" + ledgerNamespace + "/bookkeeping-storage-engine-postgres",
		} {
			tab.see(path)
			tab.Wait(`!document.body.innerText.includes("Loading")`)
			tab.WantReadable()
			tab.lacks(hidden...)
			if dir := os.Getenv("RESULTS"); dir != "" {
				tab.Screenshot(filepath.Join(dir, fmt.Sprintf("kubernetes-ui-%s-%s-%d.png", name, page, width)))
			}
		}
	}
}

// Each way to the UI, in Chromium, with 40 Services that have long names. Only east runs the
// shared UI. With $RESULTS, it saves screenshots.
func TestKubernetesUI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "chromium", "curl")
	k := ownKubernetes(t, testbed.Options{Nodes: 1, Bare: true})
	k.inBoth(func(cluster string) (string, error) {
		args := []string{"install", "--context", cluster, "--etcd-members", "1", "--controller-replicas", "1"}
		if cluster == "east" {
			args = append(args, "--ui", "--ui-observers", "system:authenticated")
		}
		return k.clustermesh(args...)
	})
	k.must("connect", "--context", "east", "--to", "west")
	k.inBoth(func(cluster string) (string, error) {
		if out, err := k.try(ledgerManifest(cluster), "--context", cluster, "apply", "-f", "-"); err != nil {
			return out, err
		}
		return k.try("", "--context", cluster, "wait", "deployments", "--all", "-A", "--for", "condition=Available", inTime)
	})
	reader := k.person("causeway-reader", "east", "west")

	k.subtest("one context", checkUIOfOneContext)
	k.subtest("all contexts", checkUIOfAllContexts)
	k.subtest("reader", func(t *testing.T, _ *kube) { checkUIOfReader(t, reader.kubeconfig) })
	k.subtest("shared", checkSharedUIOfATeam)
	k.subtest("failover", checkUIInAFailover)
}

// hasPeersReports is true once the overview has the events of the clusters that it does not query.
const hasPeersReports = `!document.getElementById("health").textContent.includes("no report from")`

func openUI(t *testing.T, kubeconfig string, flags ...string) uiTab {
	base, _ := startUI(t, append([]string{"ui", "--kubeconfig", kubeconfig}, flags...)...)
	return newUITab(t, base)
}

func checkUIOfOneContext(t *testing.T, k *kube) {
	tab := openUI(t, k.bed.Kubeconfig(), "--context", "east")
	tab.see("/", "2 of 2 nodes up", "40 global Services", "Failures in the last", "--context east")
	tab.Wait(hasPeersReports)
	tab.Click("#drops .policy-link")
	tab.WaitText("#rules", "app=ledger")
	tab.WaitText("#denials", "outsiders/scanner")

	// The workload has another name than the Service, and west's own traffic stays in west.
	tab.see("/map?q="+ledgerService(0), "nightly-settlement-processor-east → bookkeeping", "Not queried: west")
	tab.lacks("processor-west")

	tab.see("/flows")
	tab.Click(`input[name="service"]`)
	tab.Type(ledgerService(1) + "\r")
	tab.Wait(`location.search.includes("service=")`)
	tab.WaitText(".flows", "scanner")
	tab.lacks("processor-east")

	tab.see("/services?q=archive", ledgerNamespace+"/archive", "outsiders/archive")
	tab.see("/services?q=nothing", "No Service matches “nothing”.")
}

func checkUIOfAllContexts(t *testing.T, k *kube) {
	tab := openUI(t, k.bed.Kubeconfig(), "--all-contexts")
	tab.see("/map", "nightly-settlement-processor-east → bookkeeping", "nightly-settlement-processor-west → bookkeeping")
	tab.lacks("Not queried")
	tab.see("/policies")
	tab.Wait(`document.querySelectorAll(".policies").length === 2`)
	tab.checkLayout("all")
}

// A reader may not exec. Flows then come from the shared UI, for the namespaces whose pods
// the reader may list.
func checkUIOfReader(t *testing.T, kubeconfig string) {
	t.Run("without a shared UI", func(t *testing.T) {
		tab := openUI(t, kubeconfig, "--context", "west")
		tab.see("/", "40 global Services", "traffic is not checked", "requires exec access")
		tab.Wait(hasPeersReports)
		tab.lacks("No drops", healthyTitle)
		tab.see("/services?q=archive", ledgerNamespace+"/archive")
		tab.see("/service?name="+ledgerNamespace+"/"+ledgerService(0), "1 of 1 backend ready", "requires exec access")
		tab.see("/map", "requires exec access")
		tab.see("/flows", "requires exec access")
		tab.checkLayout("reader")
	})
	t.Run("with a shared UI", func(t *testing.T) {
		tab := openUI(t, kubeconfig, "--context", "east")
		tab.see("/flows", "nightly-settlement-processor-east", "other namespaces")
		tab.lacks("scanner")
	})
	t.Run("with both", func(t *testing.T) {
		tab := openUI(t, kubeconfig, "--all-contexts")
		tab.see("/map", "nightly-settlement-processor-east → bookkeeping", "no flows from cluster west")
		tab.see("/", "traffic is not checked in west")
	})
}

// It signs in as docs/use/flows.md#shared-ui says: through a port-forward, with a token as the password.
func checkSharedUIOfATeam(t *testing.T, k *kube) {
	address := k.listening([]string{
		filepath.Join(k.bed.BinDir(), "kubectl"), "--context", "east", "-n", "causeway-system",
		"port-forward", "--address", "127.0.0.1", "service/causeway-ui", ":80",
	})
	token := k.kubectl("--context", "east", "-n", ledgerNamespace, "create", "token", "default")
	tab := newUITab(t, "http://"+address)
	tab.Open("http://" + url.UserPassword("anyone", token).String() + "@" + address + "/")

	tab.see("/", "only "+ledgerNamespace, "40 global Services", "other namespaces")
	tab.Eval(`document.addEventListener("refreshed", () => { window.live = !document.body.classList.contains("offline") })`)
	tab.Wait("window.live")
	tab.see("/services?q=archive", ledgerNamespace+"/archive")
	tab.lacks("outsiders")
	tab.see("/flows?service="+ledgerService(0), "nightly-settlement-processor-east")
	tab.checkLayout("shared", "outsiders", "scanner", "kube-system")
}

// East loses its backends. Only its own agents decide that its clients have failed over.
func checkUIInAFailover(t *testing.T, k *kube) {
	tab := openUI(t, k.bed.Kubeconfig(), "--context", "west")
	tab.see("/", "40 global Services")
	tab.Wait(hasPeersReports)
	tab.lacks("failed over")
	k.kubectl("--context", "east", "-n", ledgerNamespace, "scale", "deployment/bookkeeping-storage-engine-postgres", "--replicas", "0")
	tab.WaitText("h1", "40 Services have failed over")
	tab.WaitText("#next", "--context east")

	tab.see("/services")
	tab.Wait(`[...document.querySelectorAll(".served .pill")].filter((e) => e.textContent === "failed over").length === 40`)
	tab.WantReadable()
}
