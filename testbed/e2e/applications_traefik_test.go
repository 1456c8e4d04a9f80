package e2e

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/testbed"
)

const (
	traefikTask = "traefik"
	traefikURL  = "http://traefik.example-traefik/"
	// The example's Services, and their paths.
	viaClusterIP, viaSlices = "by-cluster-ip", "by-slices"
)

func traefikExample() application {
	return application{"Traefik", appPhases{
		"is deployed": func(a appsBed) {
			a.noError(a.follow(traefikTask, "apply", "examples/ingress/traefik.yaml", "examples/ingress/hello.yaml"))
		},
		"works":               appsBed.checkTraefikSelection,
		"in a partition":      func(a appsBed) { a.awaitBothPaths("east") },
		"recovers":            func(a appsBed) { a.awaitBothPaths("east", "west") },
		"with a dead cluster": appsBed.checkTraefikFailover,
	}}
}

func (a appsBed) hello() *kubeMesh { return &kubeMesh{kube: a.kube, namespace: "hello"} }

// awaitPath waits until exactly these clusters serve a series of requests, and
// none fails.
func (a appsBed) awaitPath(path string, clusters ...string) {
	a.Helper()
	var want []string
	for _, cluster := range clusters {
		want = append(want, a.hello().in(cluster, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].metadata.name}"))
	}
	slices.Sort(want)
	a.await(fmt.Sprint(path, " served by ", clusters), func() error {
		out, err := a.try("", "--context", "east", "-n", "hello", "exec", "client", "--",
			"curl", "-fsS", "--fail-early", "--max-time", "5", "-w", `\n`, traefikURL+path+"?[1-40]")
		by := map[string]int{}
		for pod := range strings.FieldsSeq(out) {
			by[pod]++
		}
		if err != nil || !slices.Equal(slices.Sorted(maps.Keys(by)), want) {
			return fmt.Errorf("responses from %v (error: %v), want %q", by, err, want)
		}
		a.Logf("%s served by %s: %v", path, clusters, by)
		return nil
	})
}

func (a appsBed) awaitBothPaths(clusters ...string) {
	a.Helper()
	a.awaitPath(viaClusterIP, clusters...)
	a.awaitPath(viaSlices, clusters...)
}

// checkTraefikSelection leaves the Services without an affinity.
func (a appsBed) checkTraefikSelection() {
	hello := a.hello()
	for _, cluster := range []string{"east", "west"} {
		hello.in(cluster, "rollout", "status", "deployment/hello", inTime)
	}
	a.awaitBothPaths("east")
	a.noError(a.follow(traefikTask, "curl"))

	a.noError(a.follow(traefikTask, "drain --cluster east"))
	a.awaitPath(viaClusterIP, "west")
	// Kubernetes owns the slice of the local pods.
	a.awaitPath(viaSlices, "east", "west")
	a.noError(a.follow(traefikTask, "drain --undo"))
	a.awaitBothPaths("east")

	hello.in("east", "scale", "deployment/hello", "--replicas=0")
	a.awaitBothPaths("west")
	hello.in("east", "wait", "--for=delete", "pod", "-l", "app=hello", inTime)
	hello.in("east", "scale", "deployment/hello", "--replicas=1")
	hello.in("east", "rollout", "status", "deployment/hello", inTime)
	a.awaitBothPaths("east")

	hello.in("east", "annotate", "service", viaClusterIP, viaSlices, "service.cilium.io/affinity-")
	a.awaitBothPaths("east", "west")
	a.must("drain", "--cluster", "west", "--context", "west")
	a.awaitBothPaths("east")
	a.must("drain", "--undo", "--cluster", "west", "--context", "west")
	a.awaitBothPaths("east", "west")
}

func (a appsBed) checkTraefikFailover() {
	const rate, target = 10, 10 * time.Second
	stops := map[string]func() *testbed.LoadResult{}
	// A namespace has room for one sender.
	for path, namespace := range map[string]string{viaClusterIP: "hello", viaSlices: "default"} {
		stops[path] = (&kubeMesh{kube: a.kube, namespace: namespace}).send("east", traefikURL+path, rate)
	}
	a.awaitBothPaths("east", "west")
	died := time.Now()
	a.noError(a.bed.Kill(a.Context(), testbed.Victim{Kind: "cluster", Cluster: "west"}))
	// Keep going until a request that was sent after the target has timed out.
	for first := true; first || time.Since(died) < 2*target; first = false {
		a.awaitBothPaths("east")
	}
	for path, stop := range stops {
		result := stop()
		var last time.Duration
		for _, failure := range result.Failures {
			last = max(last, failure.Sent.Sub(died))
		}
		a.Logf("%s: %d of %d requests failed: %v", path, result.Failed, result.Requests, result.Errors)
		if result.Requests < rate*int(target.Seconds()) {
			a.Errorf("%s: too few requests to measure the failover", path)
		}
		promiseWithin(a.T, "failover from a dead cluster behind Traefik, "+path, last, target)
	}
}
