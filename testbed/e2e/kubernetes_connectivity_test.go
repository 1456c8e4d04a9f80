package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/observe/diagnose/connectivity"
	"causeway/testbed"

	"golang.org/x/sync/errgroup"
)

// connectivityRun is a "connectivity test" of east and west in progress.
type connectivityRun struct {
	*kube
	cmd       *exec.Cmd
	out, errs bytes.Buffer
}

func (k *kube) startConnectivity(args ...string) *connectivityRun {
	k.Helper()
	r := &connectivityRun{kube: k}
	r.cmd = exec.CommandContext(k.Context(), k.bed.Internals().Binary(),
		append([]string{"connectivity", "test", "--context", "east", "--context", "west", "-o", "json"}, args...)...)
	r.cmd.Env = append(os.Environ(), "KUBECONFIG="+k.bed.Kubeconfig())
	r.cmd.Stdout = &r.out
	r.cmd.Stderr = &r.errs
	if err := r.cmd.Start(); err != nil {
		k.Fatal(err)
	}
	return r
}

// want waits for the run, and checks its exit code and which checks did not pass.
// Those are given as "STATUS CHECK FROM", for all IP families.
func (r *connectivityRun) want(code int, notPassed ...string) (report connectivity.Report) {
	r.Helper()
	_ = r.cmd.Wait() // the code is checked below
	err := json.Unmarshal(r.out.Bytes(), &report)
	var got []string
	for _, result := range report.Results {
		if result.Status != connectivity.Passed {
			got = append(got, fmt.Sprintf("%s %s %s", result.Status, result.Check, result.From))
			r.Logf("%+v", result)
		}
	}
	r.Logf("%v: %d checks passed\n%s", r.cmd.Args[1:], report.Count(connectivity.Passed), &r.errs)
	slices.Sort(got)
	slices.Sort(notPassed)
	got = slices.Compact(got)
	if err != nil || r.cmd.ProcessState.ExitCode() != code || report.OK != (code == 0) || !slices.Equal(got, notPassed) {
		r.Errorf("%v: %s, %v; not passed: %q, want %q", r.cmd.Args[1:], r.cmd.ProcessState, err, got, notPassed)
	}
	return report
}

// probeNamespaces lists a cluster's namespaces that look like a run's.
func (k *kube) probeNamespaces(cluster string) []string {
	all := strings.Fields(k.kubectl("--context", cluster, "get", "namespaces", "-o", "jsonpath={.items[*].metadata.name}"))
	return slices.DeleteFunc(all, func(name string) bool { return !strings.HasPrefix(name, "causeway-test-") })
}

// The shared test-bed's agents are not pods, so the image must be named.
func TestKubernetesConnectivity(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	k := kubernetesBed(t)
	report := k.startConnectivity("--image", "causeway/clustermesh", "--check-timeout", "3m").want(0)
	if want := 2 + 2*2*9; len(report.Results) != want { // peering, and 9 checks per direction and IP family
		t.Errorf("%d results, want %d", len(report.Results), want)
	}
}

// foreignNamespace has a run's prefix and label, but is not one.
const foreignNamespace = `
apiVersion: v1
kind: Namespace
metadata: {name: causeway-test-mine, labels: {causeway.io/connectivity-test: causeway-test-copied}}
`

// admitAll overrides the test's ingress rule.
const admitAll = `
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: admit-all}
spec:
  endpointSelector: {matchExpressions: [{key: probe, operator: Exists}]}
  ingress: [{fromEntities: [all]}]
`

// An installed mesh of a cni-mode and a chained cluster with the same CIDRs.
func TestKubernetesConnectivityInstalled(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "dig")
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 2, Bare: true, SameRanges: true,
		NetworkOf: map[string]testbed.Network{"west": testbed.NetworkChained},
	})
	var both errgroup.Group
	for _, args := range [][]string{{"east", "--clusterset-dns", "--image-pull-secrets", "registry"}, {"west", "--mode", "chained"}} {
		both.Go(func() error {
			_, err := k.clustermesh(append([]string{"install", "--etcd-members", "1", "--context"}, args...)...)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	k.kubectl("--context", "east", "-n", "causeway-system", "create", "secret", "docker-registry", "registry", "--docker-username=u", "--docker-password=p")
	k.startConnectivity().want(1, "failed peering east", "failed peering west")
	k.must("connect", "--context", "east", "--to", "west")
	k.forwardClusterset("east")
	if _, err := k.try(foreignNamespace, "--context", "east", "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	started := func(n int) {
		k.eventually("runs have namespaces", func() string {
			if got := k.probeNamespaces("west"); len(got) != n {
				return fmt.Sprint(got)
			}
			return ""
		})
	}
	wantLeft := func(when string, want ...string) {
		t.Helper()
		got := append(k.probeNamespaces("east"), k.probeNamespaces("west")...)
		want = append(want, "causeway-test-mine")
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			t.Errorf("%s, the namespaces are %q, want %q", when, got, want)
		}
	}

	killed := k.startConnectivity()
	started(1)
	_ = killed.cmd.Process.Kill()
	_ = killed.cmd.Wait()
	first := k.startConnectivity("--keep")
	second := k.startConnectivity()
	kept := first.want(0).Namespace
	second.want(0)
	wantLeft("after a killed run and two at once", kept, kept)
	pods := k.kubectl("--context", "east", "-n", kept, "get", "pods", "-o", "jsonpath={.items[*].spec.nodeName} {.items[0].spec.imagePullSecrets[0].name}")
	if secrets := k.kubectl("--context", "east", "-n", kept, "get", "secrets", "-o", "name"); pods != "node1 node2 registry" || secrets != "secret/registry" {
		t.Errorf("nodes and pull secret: %q, %q", pods, secrets)
	}
	k.wantClustersetRecords(kept)
	k.must("connectivity", "cleanup", "--all-contexts")
	wantLeft("after cleanup")

	k.apply("west", admitAll)
	k.kubectl("--context", "east", "-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	k.startConnectivity("--check-timeout", "20s").want(1, "failed policy-ingress east", "failed dns east", "failed dns-headless east", "failed dns-clusterset east")

	interrupted := k.startConnectivity()
	started(1)
	_ = interrupted.cmd.Process.Signal(os.Interrupt)
	interrupted.want(130)
	wantLeft("after Ctrl-C")

	if err := k.bed.Partition(t.Context(), testbed.Partition{A: "east/node2", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	out, err := k.clustermesh("connectivity", "test", "--all-contexts", "--check-timeout", "5s")
	t.Log(out)
	if err == nil || !strings.Contains(out, "failed   east -> west  pod-to-pod") || strings.Contains(out, "passed   east -> west  policy") {
		t.Errorf("a node is cut off, and the test says: %v", err)
	}
	wantLeft("after failures")
}
