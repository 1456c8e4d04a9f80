package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/policy/manifest"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
)

// clustermesh runs the CLI in the host's namespaces and returns its output.
func (k *kube) clustermesh(args ...string) (string, error) {
	cmd := exec.CommandContext(k.Context(), k.bed.Internals().Binary(), args...)
	cmd.Env = slices.Concat(os.Environ(), k.cliEnv, []string{"KUBECONFIG=" + k.bed.Kubeconfig()})
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("clustermesh %s: %w:\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// must is clustermesh that must succeed.
func (k *kube) must(args ...string) string {
	k.Helper()
	began := time.Now()
	out, err := k.clustermesh(args...)
	if err != nil {
		k.Fatal(err)
	}
	k.Logf("clustermesh %s (%.1f s)\n%s", strings.Join(args, " "), time.Since(began).Seconds(), out)
	return out
}

// permissionExercises makes agents use their remaining permissions: an Event for an
// invalid annotation, mirrored EndpointSlices, and an export.
const permissionExercises = `
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: shop, namespace: installed}
---
apiVersion: v1
kind: Service
metadata:
  name: mirrored
  namespace: installed
  annotations: {service.cilium.io/global: "true", service.cilium.io/global-sync-endpoint-slices: "true"}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata:
  name: refused
  namespace: installed
  annotations: {service.cilium.io/global: "true", service.cilium.io/affinity: wrong}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// Follows docs/use/install.md in clusters without a CNI plugin.
func TestKubernetesInstall(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := bareBed(t, 3, testbed.NetworkCNI) // one node per etcd member
	const image = "registry.example.com/causeway/clustermesh:"
	var both errgroup.Group
	for _, args := range [][]string{{"--context", "east"}, {"--context", "west", "--etcd-members", "1"}} {
		both.Go(func() error {
			out, err := k.clustermesh(append([]string{"install", "--image", image + "v1"}, args...)...)
			k.Logf("%v\n%s", args, out)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	operator := k.person("causeway-operator", "east", "west")
	if out := operator.must("connect", "--context", "east", "--to", "west"); !strings.Contains(out, "connected") {
		t.Errorf("connect says %q", out)
	}
	operator.must("drain", "--undo", "--cluster", "east", "--context", "east") // Unlike connect, it goes to an agent.
	m := k.mesh("installed", 2, podDrain)
	all := slices.Concat(m.pods("east"), m.pods("west"))
	m.waitAnswers("east", all...)
	m.waitAnswers("west", all...)

	t.Run("asked from afar", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		if out := k.must("status", "--all-contexts", "--wait", "1m"); !strings.Contains(out, "east:\neast: ") || !strings.Contains(out, "west:\nwest: ") {
			t.Errorf("status of all contexts says %q", out)
		}
		// On a busy machine, late probe replies count as lost for a while.
		k.eventually("the status of one node", func() string {
			if out, err := k.clustermesh("status", "--context", "west", "--node", "node2"); err != nil || !strings.HasPrefix(out, "west/node2: ok") {
				return fmt.Sprint(err, out)
			}
			return ""
		})
		if _, err := k.clustermesh("status", "--context", "west", "--node", "node9"); err == nil || !strings.Contains(err.Error(), "node1, node2, node3") {
			t.Errorf("a node that does not exist: %v", err)
		}
		k.must("drain", "--context", "west", "--node", "node1")
		if out := k.must("members", "--context", "west", "--node", "node1"); !strings.Contains(out, "draining") {
			t.Errorf("a node that was drained from afar: %q", out)
		}
		k.must("drain", "--undo", "--context", "west", "--node", "node1")
	})
	t.Run("asked by who may look alone", func(t *testing.T) {
		reader := (&kube{T: t, bed: k.bed}).person("causeway-reader", "east", "west")
		if out := reader.must("status", "--context", "east", "--node", "node2"); !strings.HasPrefix(out, "east/node2: ") {
			t.Errorf("status says %q", out)
		}
		if out := reader.must("top", "--all-contexts"); !strings.Contains(out, "installed/shop") {
			t.Errorf("top says %q", out)
		}
		if out := reader.must("flows", "shop", "--context", "east"); !strings.Contains(out, "shop") {
			t.Errorf("flows says %q", out)
		}
		if _, err := reader.clustermesh("observe", "--context", "east"); err == nil || !strings.Contains(err.Error(), "create pods/exec") {
			t.Errorf("observe as a reader: %v", err)
		}
		if _, err := reader.clustermesh("drain", "--cluster", "east", "--context", "east"); err == nil || !strings.Contains(err.Error(), "causeway-operator") {
			t.Errorf("to change something: %v", err)
		}
	})
	t.Run("observe", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		k.eventually("a joined connection to west", func() string {
			out, err := k.clustermesh("observe", "--context", "east", "--to-service", "installed/shop", "--to-cluster", "west")
			if err != nil || !strings.Contains(out, "established, east/node") || !strings.Contains(out, " → west/node") {
				return fmt.Sprint(err, out)
			}
			return ""
		})
	})
	t.Run("again, nothing changes", func(t *testing.T) {
		for line := range strings.Lines((&kube{T: t, bed: k.bed}).must("install", "--context", "east")) {
			if !strings.HasPrefix(line, "unchanged") && !strings.HasPrefix(line, "ready") && !strings.HasPrefix(line, "left") {
				t.Errorf("installed again: %s", line)
			}
		}
		manifest, err := k.clustermesh("install", "--context", "east", "--dry-run", "-o", "yaml")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := k.try(manifest, "--context", "east", "apply", "--server-side", "--field-manager=causeway", "--dry-run=server", "-f", "-"); err != nil {
			t.Errorf("kubectl does not take the manifest: %v", err)
		}
	})
	t.Run("an upgrade under load", func(t *testing.T) {
		const rate = 50
		stop := m.send("east", "http://shop/hostname", rate)
		began := time.Now()
		(&kube{T: t, bed: k.bed}).must("upgrade", "--context", "east", "--image", image+"v2")
		lasted := time.Since(began)
		m.wantAllAnswered("while agents and store were replaced", stop(), rate, lasted)
		images := m.kubectl("--context", "east", "-n", "causeway-system", "get", "pods", "-o", "jsonpath={.items[*].spec.containers[0].image}")
		if strings.Count(images, image+"v2") != 8 { // three agents, three members and two controllers
			t.Errorf("images after the upgrade: %s", images)
		}
	})
	t.Run("every right is used", func(t *testing.T) {
		m := &kubeMesh{kube: &kube{T: t, bed: k.bed}, namespace: m.namespace}
		m.applyEachKind("east")
		m.apply("east", permissionExercises)
		m.apply("west", permissionExercises)
		mirrored := func() string {
			return m.in("east", "get", "endpointslices", "-l", "kubernetes.io/service-name=mirrored,multicluster.kubernetes.io/source-cluster=west", "-o", "name")
		}
		m.eventually("west's endpoints as an EndpointSlice in east", func() string {
			if mirrored() == "" {
				return "there is none"
			}
			return ""
		})
		m.in("east", "annotate", "service", "mirrored", "service.cilium.io/global-sync-endpoint-slices-")
		m.eventually("its end", mirrored)
		imported := func() string { return m.in("east", "get", "serviceimports", "-o", "name") }
		m.eventually("the import of what is exported", func() string {
			if imported() == "" {
				return "there is none"
			}
			return ""
		})
		for _, c := range []string{"east", "west"} {
			m.in(c, "delete", "serviceexport", "shop")
		}
		m.eventually("its end", imported)
		m.eventually("all rights are used", func() string { return strings.Join(m.unusedPermissions("east"), ", ") })
	})
	t.Run("each kubectl of the manual", func(t *testing.T) { (&kube{T: t, bed: k.bed}).tryKubectlOfPages() })
	t.Run("uninstalled, and installed again as the same cluster", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		out := k.must("uninstall", "--context", "east", "--yes")
		if !strings.Contains(out, "peers are still connected: west") {
			t.Errorf("uninstall does not warn of west:\n%s", out)
		}
		for _, kept := range []string{"PersistentVolumeClaim causeway-system/data-causeway-etcd-0", "PersistentVolume causeway-etcd-0", "Secret causeway-system/causeway-authority", "ConfigMap causeway-system/causeway-install", "Namespace causeway-system"} {
			if !strings.Contains(out, "left        "+kept) {
				t.Errorf("%s is not said to be left", kept)
			}
		}
		for _, n := range []string{"node1", "node2", "node3"} {
			files, err := os.ReadDir(k.bed.Internals().CNI("east", n, "conf"))
			if err != nil || len(files) != 1 || files[0].Name() != "zz-causeway.conflist" {
				t.Errorf("another network would not be in force on %s, where there is %v (%v)", n, files, err)
			}
		}
		if got := k.kubectl("--context", "east", "get", "all,roles,rolebindings,poddisruptionbudgets", "-n", "causeway-system", "-o", "name"); got != "" {
			t.Errorf("left in the namespace: %s", got)
		}
		if got := k.kubectl("--context", "east", "get", "clusterroles,clusterrolebindings", "-l", "app.kubernetes.io/part-of=causeway", "-o", "name"); got != "" {
			t.Errorf("left in the cluster: %s", got)
		}
		k.kubectl("--context", "east", "-n", m.namespace, "scale", "deployment/shop", "--replicas=3")
		m := &kubeMesh{kube: k, namespace: m.namespace}
		m.eventually("why a new pod does not start", func() string {
			if events := m.in("east", "get", "events", "--field-selector", "reason=FailedCreatePodSandBox", "-o", "jsonpath={.items[*].message}"); !strings.Contains(events, "agent") {
				return fmt.Sprintf("Events %q", events)
			}
			return ""
		})
		k.must("install", "--context", "east")
		m.in("east", "rollout", "status", "deployment/shop", inTime)
		m.waitAnswers("west", slices.Concat(m.pods("east"), m.pods("west"))...)
	})
}

// Causeway is installed next to a CNI plugin and kube-proxy, and then
// uninstalled. Existing pods keep working without a restart.
func TestKubernetesInstallChained(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := bareBed(t, 2, testbed.NetworkChained)
	m := k.mesh("before", 2, podDrain)
	old := map[string][]string{"east": m.pods("east"), "west": m.pods("west")}
	for c, pods := range old {
		m.waitAnswers(c, pods...)
	}
	if out, err := k.clustermesh("install", "--context", "east", "--etcd-members", "1"); err == nil || !strings.Contains(err.Error(), "--mode chained") {
		t.Errorf("a cluster that has a network was taken over: %v\n%s", err, out)
	}
	if got := k.kubectl("--context", "east", "get", "namespace", "causeway-system", "--ignore-not-found", "-o", "name"); got != "" {
		t.Errorf("what was refused has made %s", got)
	}
	const rate = 50
	stop := m.send("east", "http://shop/hostname", rate)
	began := time.Now()
	var both errgroup.Group
	for _, c := range []string{"east", "west"} {
		both.Go(func() error {
			_, err := k.clustermesh("install", "--context", c, "--mode", "chained", "--etcd-members", "1")
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	k.must("connect", "--context", "east", "--to", "west")
	all := slices.Concat(old["east"], old["west"])
	m.waitAnswers("east", all...)
	m.waitAnswers("west", all...)
	lasted := time.Since(began) // excludes the time to stop
	m.wantAllAnswered("while Causeway was installed and connected", stop(), rate, lasted)

	// The runtime calls CNI DEL for these pods, for which Causeway never saw ADD.
	replace := func(cluster string) {
		m.in(cluster, "rollout", "restart", "deployment/shop")
		m.in(cluster, "rollout", "status", "deployment/shop", inTime)
		m.in(cluster, append([]string{"wait", "--for=delete", inTime, "pod"}, old[cluster]...)...)
	}
	replace("west")
	m.waitAnswers("east", slices.Concat(old["east"], m.pods("west"))...)
	m.eventually("what agents of west have of pods", func() string {
		var has []string
		for _, n := range []string{"node1", "node2"} {
			client := k.bed.Client("west", n)
			endpoints, err := client.Endpoints(t.Context())
			client.Close()
			if err != nil {
				return err.Error()
			}
			for _, ep := range endpoints {
				if ep.Namespace == m.namespace && ep.Labels["app"] == "shop" {
					has = append(has, ep.Name)
				}
			}
		}
		if want := m.pods("west"); len(has) != len(want) {
			return fmt.Sprintf("%q, want %q", has, want)
		}
		return ""
	})

	if out, err := k.clustermesh("upgrade", "--context", "west", "--new-authority"); err == nil || !strings.Contains(err.Error(), "clustermesh disconnect east --context west") {
		t.Errorf("a new authority while another cluster is connected: %v\n%s", err, out)
	}
	authority := func() string {
		return k.kubectl("--context", "west", "-n", "causeway-system", "get", "secret", "causeway-authority", "-o", "jsonpath={.data.ca\\.crt}")
	}
	had := authority()
	k.must("disconnect", "east", "--context", "west")
	k.must("upgrade", "--context", "west", "--new-authority")
	if authority() == had {
		t.Error("the authority is the old one")
	}
	k.must("connect", "--context", "east", "--to", "west")
	m.waitAnswers("east", slices.Concat(old["east"], m.pods("west"))...)

	k.must("uninstall", "--context", "east", "--yes")
	replace("east")
	m.waitAnswers("east", m.pods("east")...)
	for _, n := range []string{"node1", "node2"} {
		links, err := linksOf(k.bed, "east", n)
		if err != nil {
			t.Fatal(err)
		}
		if left := slices.DeleteFunc(links, func(name string) bool { return !strings.HasPrefix(name, "causeway") }); len(left) > 0 {
			t.Errorf("left on east/%s: %q", n, left)
		}
	}
}

// linksOf returns the names of a node's interfaces.
func linksOf(b *testbed.Bed, cluster, node string) (names []string, err error) {
	err = host.WithHandle(b.Internals().NodeNS(cluster, node), func(h *netlink.Handle) error {
		links, err := h.LinkList()
		for _, l := range links {
			names = append(names, l.Attrs().Name)
		}
		return err
	})
	return names, err
}

// auditEvent is a line of the API server's audit log, as far as it is needed (audit.k8s.io/v1).
type auditEvent struct {
	Verb      string
	User      struct{ Username string }
	ObjectRef struct{ APIGroup, Resource, Subresource string }
	// ResponseStatus is absent until the server has responded.
	ResponseStatus struct{ Code int }
}

// auditedPermissions returns the permissions that an installation's ServiceAccounts
// have used. A denied request fails the test.
func (k *kube) auditedPermissions(cluster string) map[string]bool {
	k.Helper()
	used := map[string]bool{}
	log, err := os.Open(k.bed.AuditLog(cluster))
	if err != nil {
		k.Fatal(err)
	}
	defer log.Close()
	lines := bufio.NewScanner(log)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var e auditEvent
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			continue // the last one is being written
		}
		_, account, _ := strings.Cut(e.User.Username, "system:serviceaccount:causeway-system:")
		right := func(verb string) string {
			return strings.Join([]string{account, verb, filepath.Join(e.ObjectRef.Resource, e.ObjectRef.Subresource), e.ObjectRef.APIGroup}, " ")
		}
		if e.ResponseStatus.Code == 403 {
			k.Errorf("denied: %s", right(e.Verb))
		}
		used[right(e.Verb)] = true
		if e.Verb == "watch" {
			used[right("list")] = true // which API servers do that cannot begin a watch with all that there is, as those before 1.32
		}
		if e.Verb == "patch" && e.ResponseStatus.Code == 201 {
			used[right("create")] = true // applied, and new
		}
	}
	if err := lines.Err(); err != nil {
		k.Fatal(err)
	}
	return used
}

// unusedPermissions returns the permissions that they have never used.
func (k *kube) unusedPermissions(cluster string) (unused []string) {
	k.Helper()
	used := k.auditedPermissions(cluster)
	var roles struct {
		Items []struct {
			Metadata struct{ Name string }
			Rules    []struct{ APIGroups, Resources, ResourceNames, Verbs []string }
		}
	}
	text := k.kubectl("--context", cluster, "get", "clusterroles,roles", "-n", "causeway-system", "-l", "app.kubernetes.io/part-of=causeway,app.kubernetes.io/component in (agent,store)", "-o", "json")
	if err := json.Unmarshal([]byte(text), &roles); err != nil || len(roles.Items) != 2 {
		k.Fatalf("roles: %v, %v", roles, err)
	}
	for _, role := range roles.Items { // their accounts have the same names
		for _, rule := range role.Rules {
			for _, group := range rule.APIGroups {
				// Agents ask for these only in chained mode, as in TestKubernetesBesideCalicoPolicies.
				ofRule := func(t manifest.PluginType) bool {
					return t.Group == group || slices.Contains(rule.ResourceNames, t.CRDName())
				}
				if slices.ContainsFunc(manifest.PluginTypes, ofRule) {
					continue
				}
				for _, resource := range rule.Resources {
					for _, verb := range rule.Verbs {
						if right := strings.Join([]string{role.Metadata.Name, verb, resource, group}, " "); !used[right] {
							unused = append(unused, strings.TrimSpace(right))
						}
					}
				}
			}
		}
	}
	return unused
}
