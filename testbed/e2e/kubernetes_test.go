package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
	"causeway/testbed/internal/host"
)

// kubernetesDir holds the shared Kubernetes test-bed. It is fixed, so that a run
// cleans up after a killed one.
var kubernetesDir = filepath.Join(os.TempDir(), "cw-kubernetes-test")

// kubernetesUp starts the shared test-bed if needed: two clusters of two nodes.
func kubernetesUp() (bed *testbed.Bed, err error) {
	kubernetesMu.Lock()
	defer kubernetesMu.Unlock()
	if sharedKubernetes != nil {
		return sharedKubernetes()
	}
	program, err := realBinary()
	if err == nil {
		bed, err = testbed.Up(context.Background(), testbed.Options{
			Dir: kubernetesDir, Clusters: []string{"east", "west"}, Nodes: 2, Binary: program, Kubernetes: true, Gateway: true, Ephemeral: true, Timeout: kubernetesUpWait,
			// Tests kill API servers, and a busy machine can take a minute to start
			// one. No heartbeat arrives meanwhile, and Kubernetes would call
			// healthy pods not ready.
			NodeGrace: time.Hour, WorkloadIdentity: true,
			// This is CI's mesh, so Causeway runs as it does in production.
			DefaultRuntime: true,
		})
	}
	if errors.Is(err, testbed.ErrAlreadyUp) {
		return nil, err // It belongs to another run, so this one must not remove it.
	}
	sharedKubernetes = func() (*testbed.Bed, error) { return bed, err } // a second try would take as long, and fail likewise
	return bed, err
}

// sharedKubernetes returns the result of starting it. It is nil before the first
// attempt and after teardown.
var (
	kubernetesMu     sync.Mutex
	sharedKubernetes func() (*testbed.Bed, error)
)

// kubernetesWait bounds all that waits for Kubernetes. Once an API server has
// been away, in this test or one before, each of its clients pauses for up to a
// minute before it watches again and as long before it lists, and a pod's way
// leads through several of them.
const kubernetesWait = 5 * time.Minute

// kubernetesUpWait limits the startup of a Kubernetes test-bed, which shares the
// CPUs with others.
const kubernetesUpWait = 10 * time.Minute

// inTime is kubernetesWait as a flag of kubectl.
var inTime = "--timeout=" + kubernetesWait.String()

// kube is a test's handle on a Kubernetes test-bed. A test must undo its changes
// to the shared one.
type kube struct {
	*testing.T
	bed *testbed.Bed
	// cliEnv is added to the environment of clustermesh.
	cliEnv []string
	// workstation runs kubectl if the clusters have real nodes, and no bed.
	workstation func(ctx context.Context, argv ...string) *exec.Cmd
}

// kubernetesBed returns the shared Kubernetes test-bed, starting it on first use.
func kubernetesBed(t *testing.T) *kube {
	t.Helper()
	needKubernetes(t)
	b, err := kubernetesUp()
	if err != nil {
		if failed, ok := errors.AsType[*testbed.ProcessError](err); ok {
			t.Log(strings.Join(failed.Tail, "\n"))
		}
		t.Fatal(err)
	}
	bedtest.KeepLogs(t, b.Dir())
	return &kube{T: t, bed: b}
}

// stopSharedKubernetes kills and removes the shared test-bed, if any. Tests that
// measure latency call it first, because two control planes use much CPU. The
// next test that needs the test-bed starts a new one.
func stopSharedKubernetes() error {
	if sharedKubernetes == nil {
		return nil // another run may have one
	}
	sharedKubernetes = nil
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if b, err := testbed.Open(kubernetesDir); err == nil {
		if s, err := b.State(); err == nil {
			if err := host.KillCgroup(ctx, s.CgroupRoot); err != nil {
				return err
			}
		}
	}
	if err := testbed.Clean(ctx, kubernetesDir); err != nil {
		return err
	}
	left, err := testbed.Leftovers(kubernetesDir)
	if len(left) > 0 {
		err = errors.Join(err, fmt.Errorf("left of the bed with Kubernetes: %v", left))
	}
	return err
}

// kubectl runs kubectl in the host's namespaces and returns its output.
func (k *kube) kubectl(args ...string) string {
	k.Helper()
	out, err := k.try("", args...)
	if err != nil {
		k.Fatalf("kubectl %s: %v", strings.Join(args, " "), err)
	}
	return out
}

// try is kubectl that may fail, with a text as its input.
func (k *kube) try(input string, args ...string) (string, error) {
	k.Helper()
	// Also when the test is over, and cleans up.
	cmd := k.kubectlCommand(context.WithoutCancel(k.Context()), args)
	cmd.Stdin = strings.NewReader(input)
	var out, problems bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &problems
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(problems.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// apply applies a manifest in a cluster; the test's end deletes it.
func (k *kube) apply(cluster, manifest string) {
	k.Helper()
	if _, err := k.try(manifest, "--context", cluster, "apply", "-f", "-"); err != nil {
		k.Fatal(err)
	}
	k.Cleanup(func() {
		if out, err := k.try(manifest, "--context", cluster, "delete", "--ignore-not-found", inTime, "-f", "-"); err != nil {
			k.Errorf("deleting what the test applied: %v\n%s", err, out)
		}
	})
}

func TestKubernetesNodes(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	t.Parallel()
	k := kubernetesBed(t)
	var version struct {
		ClientVersion, ServerVersion struct{ GitVersion, Major, Minor string }
	}
	if err := json.Unmarshal([]byte(k.kubectl("version", "-o", "json")), &version); err != nil {
		t.Fatal(err)
	}
	mod, err := os.ReadFile("../thirdparty/kubernetes/go.mod")
	if err != nil {
		t.Fatal(err)
	}
	if s := version.ServerVersion; s != version.ClientVersion || s.Major != "1" || !strings.HasPrefix(s.GitVersion, "v1."+s.Minor+".") ||
		!strings.Contains(string(mod), "k8s.io/kubernetes "+s.GitVersion+"\n") {
		t.Errorf("the versions are %+v, which go.mod does not name", version)
	}
	for i, cluster := range []string{"east", "west"} {
		nodes := k.kubectl("--context", cluster, "get", "nodes", "-o",
			`jsonpath={range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status} {.spec.podCIDRs} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)
		want := strings.ReplaceAll(`node1 True ["10.C.1.0/24","fd00:10:C:1::/64"] 172.29.C.11 fd00:172:29:C::11`+"\n"+`node2 True ["10.C.2.0/24","fd00:10:C:2::/64"] 172.29.C.12 fd00:172:29:C::12`, "C", fmt.Sprint(i+1))
		if nodes != want {
			t.Errorf("nodes of %s:\n%s\nwant\n%s", cluster, nodes, want)
		}
		if out, code := run(t, k.bed, cluster+"/node1", "kubectl", "get", "nodes", "-o", "jsonpath={.items[*].status.addresses[0].address}"); code != 0 || out != fmt.Sprintf("172.29.%d.11 172.29.%[1]d.12", i+1) {
			t.Errorf("asked on %s/node1, with the cluster's own context: %q, exit code %d", cluster, out, code)
		}
	}
	// Parallel tests briefly have Services with problems.
	k.eventually("all is well", func() string {
		if st, err := k.bed.Status(t.Context()); err != nil || !st.OK {
			return fmt.Sprintf("status %+v, %v", st, err)
		}
		return ""
	})
}

// The permissions of agents, kubelets and anonymous clients.
func TestKubernetesPermissions(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	t.Parallel()
	k := kubernetesBed(t)
	server := k.kubectl("config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}")
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer client.CloseIdleConnections()
	for path, want := range map[string]int{"/readyz": 200, "/livez": 200, "/version": 401, "/api/v1/namespaces": 401, "/metrics": 401} {
		resp, err := client.Get(server + path)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("%s without a certificate: %s, want %d", path, resp.Status, want)
		}
	}
	agent := k.bed.Internals().AgentKubeconfig("east", "node1")
	kubelet := k.bed.Internals().KubeletKubeconfig("east", "node1")
	for _, tt := range []struct {
		kubeconfig string
		can        string
		want       string
	}{
		{agent, "watch services", "yes"}, {agent, "list endpointslices.discovery.k8s.io", "yes"}, {agent, "list pods", "yes"},
		{agent, "get namespaces", "yes"}, {agent, "get nodes", "yes"}, {agent, "create events", "yes"},
		{agent, "get secrets", "no"}, {agent, "create pods", "no"}, {agent, "update nodes", "no"}, {agent, "delete pods", "no"}, {agent, "update services", "no"},
	} {
		argv := append([]string{"kubectl", "--kubeconfig", tt.kubeconfig, "auth", "can-i", "-A"}, strings.Fields(tt.can)...)
		out, _ := run(t, k.bed, "east/node1", argv...)
		if lines := strings.Split(strings.TrimSpace(out), "\n"); lines[len(lines)-1] != tt.want {
			t.Errorf("%s may %s: %q, want %s", filepath.Base(tt.kubeconfig), tt.can, out, tt.want)
		}
	}
	// A kubelet may change its own node alone.
	label := func(node string) (string, int) {
		return run(t, k.bed, "east/node1", "kubectl", "--kubeconfig", kubelet, "annotate", "--overwrite", "node", node, "test=of-permissions")
	}
	if out, code := label("node1"); code != 0 {
		t.Errorf("its own node: exit code %d: %s", code, out)
	}
	if out, code := label("node2"); code == 0 || !strings.Contains(out, "Forbidden") {
		t.Errorf("another node: exit code %d: %s", code, out)
	}
	k.kubectl("--context", "east", "annotate", "node", "node1", "test-")
}

func TestKubernetesPods(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	t.Parallel()
	k := kubernetesBed(t)
	k.apply("west", `
apiVersion: apps/v1
kind: Deployment
metadata: {name: pods-test}
spec:
  replicas: 3
  selector: {matchLabels: {app: pods-test}}
  template:
    metadata: {labels: {app: pods-test}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: e2e-test-images/agnhost:2.53
        args: [netexec]
        readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
`)
	k.kubectl("--context", "west", "rollout", "status", "deployment/pods-test", inTime)
	pods := strings.Fields(k.kubectl("--context", "west", "get", "pods", "-l", "app=pods-test", "-o", "jsonpath={.items[*].metadata.name}"))
	if len(pods) != 3 {
		t.Fatalf("pods %q", pods)
	}
	if got := k.kubectl("--context", "west", "exec", pods[0], "--", "curl", "-s", "http://127.0.0.1:8080/hostname"); got != pods[0] {
		t.Errorf("a pod says it is %q, and is %s", got, pods[0])
	}
	if got := k.kubectl("--context", "west", "logs", pods[0]); !strings.Contains(got, "Started HTTP server on port 8080") {
		t.Errorf("log %q", got)
	}
	if got := k.kubectl("--context", "west", "exec", pods[1], "--", "/bin/sh", "-c", "getent hosts kubernetes.default.svc.cluster.local"); !strings.Contains(got, "100.64.128.1") {
		t.Errorf("cluster DNS says %q", got)
	}
}

// The API server is restarted, and its etcd is restored from a snapshot.
func TestKubernetesControlPlaneFaults(t *testing.T) {
	testenv.Release(t, testenv.ControlPlane)
	k := kubernetesBed(t)
	east := func(args ...string) string {
		t.Helper()
		return k.kubectl(append([]string{"--context", "east"}, args...)...)
	}
	east("create", "namespace", "before")
	t.Cleanup(func() { _, _ = k.try("", "--context", "east", "delete", "namespace", "before", "--wait=false") })
	snapshot := filepath.Join(t.TempDir(), "east.db")
	if err := k.bed.SnapshotKubernetes(t.Context(), "east", snapshot); err != nil {
		t.Fatal(err)
	}
	east("create", "namespace", "after")

	v := testbed.Victim{Kind: "apiserver", Cluster: "east"}
	if err := k.bed.Kill(t.Context(), v); err != nil {
		t.Fatal(err)
	}
	if _, err := k.try("", "--context", "east", "--request-timeout=5s", "get", "nodes"); err == nil {
		t.Error("a killed API server answers")
	}
	if st, err := k.bed.Status(t.Context()); err != nil || st.OK || !strings.Contains(strings.Join(st.Clusters[0].Kubernetes.Problems, ";"), "its apiserver is not running") {
		t.Errorf("status of a bed without an API server: %+v, %v", st.Clusters[0].Kubernetes, err)
	}
	if err := k.bed.Kill(t.Context(), v); err == nil || !strings.Contains(err.Error(), "testbed start apiserver east") {
		t.Errorf("killing it again: %v", err)
	}
	if err := k.bed.Start(t.Context(), v); err != nil {
		t.Fatal(err)
	}
	if got := east("get", "namespaces", "before", "after", "-o", "name"); got != "namespace/before\nnamespace/after" {
		t.Errorf("after a restart of the API server: %q", got)
	}

	if err := k.bed.RestoreKubernetes(t.Context(), "east", "/etc/hostname"); err == nil || !strings.Contains(err.Error(), "etcdutl") {
		t.Errorf("restoring what is no snapshot: %v", err)
	}
	east("get", "namespace", "after")
	if err := k.bed.RestoreKubernetes(t.Context(), "east", snapshot); err != nil {
		t.Fatal(err)
	}
	if got := east("get", "namespaces", "--ignore-not-found", "before", "after", "-o", "name"); got != "namespace/before" {
		t.Errorf("after the restore: %q", got)
	}
	k.restartKubelets("east")
}

// restartKubelets prepares a cluster for other tests after an API server outage. A
// kubelet backs off for up to two minutes and starts no pod meanwhile, so this
// restarts each one, as Kubernetes advises after a restore, and checks that it
// starts a pod.
func (k *kube) restartKubelets(cluster string) {
	k.Helper()
	var pods string
	for _, node := range []string{"node1", "node2"} {
		v := testbed.Victim{Kind: "kubelet", Cluster: cluster, Node: node}
		if err := errors.Join(k.bed.Kill(k.Context(), v), k.bed.Start(k.Context(), v)); err != nil {
			k.Fatal(err)
		}
		pods += strings.NewReplacer("NODE", node, "world", "recovered").Replace(worldPod)
	}
	k.apply(cluster, pods)
	k.kubectl("--context", cluster, "wait", "--for=condition=Ready", "pods", "-l", "app=recovered", inTime)
	k.eventually("the bed", func() string {
		if st, err := k.bed.Status(k.Context()); err != nil || !st.OK {
			return fmt.Sprintf("status %+v, %v", st, err)
		}
		return ""
	})
}

func (k *kube) kubectlCommand(ctx context.Context, args []string) *exec.Cmd {
	if k.workstation != nil {
		return k.workstation(ctx, append([]string{"kubectl"}, args...)...)
	}

	cmd := exec.CommandContext(ctx, filepath.Join(k.bed.BinDir(), "kubectl"), args...)
	// A shared home directory lets kubectl cache API discovery.
	cmd.Env = append(host.Sharing(os.Environ()), "KUBECONFIG="+k.bed.Kubeconfig(), "HOME="+k.bed.Internals().Path("home"))
	return cmd
}
