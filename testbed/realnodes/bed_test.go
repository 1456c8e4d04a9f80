package realnodes

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"text/template"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
)

// waitTimeout bounds each wait. It covers a slow machine, and Kubernetes' backoff
// after an outage.
const waitTimeout = 6 * time.Minute

// inTime is waitTimeout as a flag of kubectl.
var inTime = "--timeout=" + waitTimeout.String()

// bed is a test's view of its clusters. Its helpers end the test on an error,
// unless they return it.
type bed struct {
	*kubeadm.Bed
	t *testing.T
}

func startBed(t *testing.T, clusters ...kubeadm.Cluster) bed {
	return bed{kubeadmtest.Start(t, kubeadm.Options{Clusters: clusters}), t}
}

// part runs a subtest, and reports whether it passed.
func (b bed) part(name string, test func(bed)) bool {
	return b.t.Run(name, func(t *testing.T) { test(bed{b.Bed, t}) })
}

// stage is a part that the rest of the test depends on.
func (b bed) stage(name string, test func(bed)) {
	if !b.part(name, test) {
		b.t.FailNow()
	}
}

func (b bed) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// eventually repeats a check until it passes.
func (b bed) eventually(what string, check func() error) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), waitTimeout)
	defer cancel()

	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := check()
		if err == nil {
			return
		}
		if attempt%20 == 0 {
			b.t.Logf("still waiting for %s: %v", what, err)
		}
		if !wait.Sleep(ctx, 500*time.Millisecond+time.Since(began)/10) {
			b.t.Fatalf("gave up waiting for %s: %v", what, err)
		}
	}
}

// command returns a command for a place: "workstation", "outside", a node, or
// "CLUSTER/POD" for a pod in the default namespace.
func (b bed) command(place string, args ...string) *exec.Cmd {
	// Longer than any command's own timeout.
	ctx, cancel := context.WithTimeout(b.t.Context(), 30*time.Minute)
	b.t.Cleanup(cancel)

	cluster, pod, isPod := strings.Cut(place, "/")
	switch {
	case isPod:
		return b.Workstation(ctx, append([]string{"kubectl", "--context", cluster, "exec", pod, "--"}, args...)...)
	case place == "workstation":
		return b.Workstation(ctx, args...)
	case place == "outside":
		return b.Outside(ctx, args...)
	}
	return b.Node(place).Command(ctx, args...)
}

func (b bed) run(place string, args ...string) string {
	b.t.Helper()
	out, err := kubeadm.Output(b.command(place, args...))
	b.must(err)
	return out
}

// background runs a command until the test ends.
func (b bed) background(place string, args ...string) {
	b.t.Helper()
	cmd := b.command(place, args...)
	b.must(cmd.Start())
	b.t.Cleanup(func() { cmd.Wait() })
}

func (b bed) kubectl(cluster string, args ...string) string {
	b.t.Helper()
	return b.run("workstation", append([]string{"kubectl", "--context", cluster}, args...)...)
}

func (b bed) tryClustermesh(cluster string, args ...string) error {
	cmd := b.command("workstation", append([]string{"clustermesh"}, args...)...)
	cmd.Args = append(cmd.Args, "--context", cluster)
	_, err := kubeadm.Output(cmd)
	return err
}

func (b bed) clustermesh(cluster string, args ...string) {
	b.t.Helper()
	b.must(b.tryClustermesh(cluster, args...))
}

// install installs the binary under test in clusters, each with its own flags. It returns the image.
func (b bed) install(flags map[string]string) string {
	b.t.Helper()
	image, err := b.Push(b.t.Context(), kubeadmtest.Binary(b.t))
	b.must(err)

	var installs errgroup.Group
	for cluster, own := range flags {
		installs.Go(func() error {
			return b.tryClustermesh(cluster, strings.Fields("install --image "+image+" "+own)...)
		})
	}
	b.must(installs.Wait())
	return image
}

// awaitHealthy waits until status finds no problem in any cluster.
func (b bed) awaitHealthy() {
	b.t.Helper()
	for _, c := range b.Clusters {
		b.eventually("a healthy "+c.Name, func() error { return b.tryClustermesh(c.Name, "status", "--wait", "5s") })
	}
}

// cutPower stops the nodes of some clusters, or of all, at the same moment.
func (b bed) cutPower(clusters ...string) {
	b.t.Helper()
	var cuts errgroup.Group
	for _, n := range b.Nodes(clusters...) {
		cuts.Go(func() error { return n.Stop(b.t.Context()) })
	}
	b.must(cuts.Wait())
}

// render fills in a template in testdata.
func (b bed) render(file string, data any) string {
	b.t.Helper()
	parsed, err := template.ParseFiles("testdata/" + file)
	b.must(err)
	var text strings.Builder
	b.must(parsed.Execute(&text, data))
	return text.String()
}

// apply applies a template in testdata.
func (b bed) apply(cluster, file string, data any) {
	b.t.Helper()

	// A new cluster rejects pods until it has this account.
	b.awaitObject(cluster, "serviceaccount/default")
	b.must(b.Apply(b.t.Context(), cluster, b.render(file, data)))
}

func (b bed) awaitObject(cluster, object string) {
	b.t.Helper()
	b.eventually(object+" in "+cluster, func() error {
		_, err := b.Kubectl(b.t.Context(), cluster, "get", object)
		return err
	})
}

// awaitPods waits until the pods of the default namespace are ready.
func (b bed) awaitPods(cluster string) {
	b.t.Helper()
	b.kubectl(cluster, "wait", "pods", "--all", "--for=condition=Ready", inTime)
}

// startStaticPod starts the pod static-NODE from a file on the node.
func (b bed) startStaticPod(node string) {
	b.t.Helper()
	cmd := b.command(node, "tee", "/etc/kubernetes/manifests/static.yaml")
	cmd.Stdin = strings.NewReader(b.render("static.yaml", nil))
	b.must(cmd.Run())
	b.awaitObject(b.Node(node).Cluster, "pod/static-"+node)
}

// probe requests URLs concurrently from a place. Each result is
// "SERVER CLIENT-IP" or "failed: REASON".
func (b bed) probe(place string, urls ...string) ([]string, error) {
	out, err := kubeadm.Output(b.command(place, append([]string{"workload", "probe"}, urls...)...))
	if err != nil {
		return nil, err
	}
	var results []string
	if err := json.Unmarshal([]byte(out), &results); err != nil {
		return nil, fmt.Errorf("the probe from %s printed %q: %w", place, out, err)
	}
	return results, nil
}

// awaitServers waits until many requests for a URL all succeed, and reach
// exactly the given servers, which are in alphabetical order.
func (b bed) awaitServers(place, url string, servers ...string) {
	b.t.Helper()
	b.eventually(fmt.Sprint(servers, " at ", url, " from ", place), func() error {
		results, err := b.probe(place, slices.Repeat([]string{url}, 20)...)
		if err != nil {
			return err
		}

		counts := map[string]int{}
		for _, result := range results {
			if !strings.HasPrefix(result, "failed") {
				result, _, _ = strings.Cut(result, " ")
			}
			counts[result]++
		}
		if !slices.Equal(slices.Sorted(maps.Keys(counts)), servers) {
			return fmt.Errorf("the responses are %v", counts)
		}
		return nil
	})
}
