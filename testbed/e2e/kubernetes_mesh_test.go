package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/kubeapi"
	"causeway/testbed/internal/traffic"
)

// kubeShop is a global Service with backends and a client. Terminating backends
// keep serving while their removal propagates, as in any lossless rollout.
const kubeShop = `
apiVersion: v1
kind: Namespace
metadata: {name: NAMESPACE}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, namespace: NAMESPACE}
spec:
  replicas: REPLICAS
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: web
        image: e2e-test-images/agnhost:2.53
        args: [netexec]
        readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
        lifecycle: {preStop: {sleep: {seconds: DRAIN}}}
---
apiVersion: v1
kind: Service
metadata:
  name: shop
  namespace: NAMESPACE
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: NAMESPACE}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: client, image: "e2e-test-images/agnhost:2.53"}]
`

// podDrain is how many seconds a terminating backend keeps serving. Its removal
// passes through two etcds and four processes on a busy machine.
const podDrain = 5

// kubeMesh is a namespace of its own in both clusters, with the service shop and a client.
type kubeMesh struct {
	*kube
	namespace string
}

// newKubeMesh deploys it with a number of backends per cluster, and their drain
// time in seconds.
func newKubeMesh(t *testing.T, namespace string, replicas, drain int) *kubeMesh {
	t.Helper()
	return kubernetesBed(t).mesh(namespace, replicas, drain)
}

// mesh is newKubeMesh on an existing test-bed.
func (k *kube) mesh(namespace string, replicas, drain int) *kubeMesh {
	k.Helper()
	m := &kubeMesh{kube: k, namespace: namespace}
	for _, c := range []string{"east", "west"} {
		m.apply(c, strings.NewReplacer("NAMESPACE", namespace, "REPLICAS", fmt.Sprint(replicas), "DRAIN", fmt.Sprint(drain)).Replace(kubeShop))
	}
	k.Cleanup(func() { // both at once; later cleanups wait for the deletion
		for _, c := range []string{"east", "west"} {
			_, _ = m.try("", "--context", c, "delete", "namespace", namespace, "--wait=false")
		}
	})
	for _, c := range []string{"east", "west"} {
		m.in(c, "rollout", "status", "deployment/shop", inTime)
		m.in(c, "wait", "--for=condition=Ready", "pod/client", inTime)
	}
	return m
}

// in is kubectl in the mesh's namespace of a cluster.
func (m *kubeMesh) in(cluster string, args ...string) string {
	m.Helper()
	return m.kubectl(append([]string{"--context", cluster, "-n", m.namespace}, args...)...)
}

// pods are the names of a cluster's servers.
func (m *kubeMesh) pods(cluster string) []string {
	m.Helper()
	return strings.Fields(m.in(cluster, "get", "pods", "-l", "app=shop", "-o", "jsonpath={.items[*].metadata.name}"))
}

// answers sends n requests to shop with curl, and counts the responses by backend.
func (m *kubeMesh) answers(cluster string, n int) map[string]int {
	m.Helper()
	return m.answersAt(cluster, "http://shop/hostname", n)
}

// answersAt is answers for any URL. Each request uses a new connection, and
// failures are not counted.
func (m *kubeMesh) answersAt(cluster, url string, n int) map[string]int {
	m.Helper()
	script := fmt.Sprintf(`curl -sS --max-time 5 -H 'Connection: close' -w '\n' '%s?[1-%d]'; true`, url, n)
	by := map[string]int{}
	for name := range strings.FieldsSeq(m.in(cluster, "exec", "client", "--", "sh", "-c", script)) {
		by[name]++
	}
	return by
}

// waitAnswers waits until exactly these backends respond to a client.
func (m *kubeMesh) waitAnswers(cluster string, names ...string) {
	m.Helper()
	slices.Sort(names)
	m.eventually("who answers in "+cluster, func() string {
		// The chance that 90 requests miss a given one of six backends is 1 in 10 million.
		if got := slices.Sorted(maps.Keys(m.answers(cluster, 90))); !slices.Equal(got, names) {
			return fmt.Sprintf("%q, want %q", got, names)
		}
		return ""
	})
}

// eventually waits until problem returns "".
func (k *kube) eventually(what string, problem func() string) {
	k.Helper()
	k.within(kubernetesWait, what, problem)
}

// within is eventually with another bound.
func (k *kube) within(timeout time.Duration, what string, problem func() string) {
	k.Helper()
	ctx, cancel := context.WithTimeout(k.Context(), timeout)
	defer cancel()
	for wait := newPollBackoff(); ; {
		p := problem()
		if p == "" {
			return
		}
		if wait.pause(ctx) != nil {
			k.Fatalf("%s: %s", what, p)
		}
	}
}

// send has a pod request a URL at a fixed rate, independent of the API server.
// The returned function stops it and returns the result. Requests share one DNS
// lookup, which is retried after 1 s: with the default 5 s, one lost datagram
// would fail them all.
func (m *kubeMesh) send(cluster, url string, rate int) (stop func() *testbed.LoadResult) {
	m.Helper()
	return m.sendFrom(cluster, "traffic", url, rate)
}

// sendFrom is send from a pod with another name.
func (m *kubeMesh) sendFrom(cluster, pod, url string, rate int) (stop func() *testbed.LoadResult) {
	m.Helper()
	m.apply(cluster, fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  dnsConfig: {options: [{name: timeout, value: "1"}]}
  containers:
  - name: load
    image: causeway/clustermesh
    args: [testbed, load, --url, %q, --rate, "%d", --duration, 1h, -o, json]
`, pod, m.namespace, url, rate))
	m.in(cluster, "wait", "--for=condition=Ready", "pod/"+pod, inTime)
	return func() *testbed.LoadResult {
		m.Helper()
		// The shell may be killed with its container; whether that has ended is waited for.
		_, _ = m.try("", "--context", cluster, "-n", m.namespace, "exec", pod, "--", "sh", "-c", "kill -TERM 1")
		m.in(cluster, "wait", "--for=condition=Ready=false", "pod/"+pod, inTime)
		r := new(testbed.LoadResult)
		log := m.in(cluster, "logs", pod)
		if err := json.NewDecoder(strings.NewReader(log)).Decode(r); err != nil {
			m.Fatalf("the traffic of %s: %v in %q", cluster, err, log)
		}
		return r
	}
}

// wantAllAnswered checks that traffic ran for at least d at about its rate,
// without a failure.
func (k *kube) wantAllAnswered(what string, r *testbed.LoadResult, rate int, d time.Duration) {
	k.Helper()
	k.Logf("%s: %d requests in %.1f s, %d failed; p50 %.1f ms, p99 %.1f ms, longest %.1f ms", what, r.Requests, float64(r.ElapsedMS)/1000, r.Failed,
		r.Latency.P50, r.Latency.P99, r.Latency.Max)
	if r.Failed > 0 {
		k.Errorf("%s: %d of %d requests failed: %v, the first at %v", what, r.Failed, r.Requests, r.Errors, r.Failures[0].Sent)
	}
	if least := int(d.Seconds() * float64(rate) * 0.9); r.Requests < least {
		k.Errorf("%s: %d requests in %v, want at least %d", what, r.Requests, d, least)
	}
}

// A global Service moves from both clusters to west and back without a failed
// request.
func TestKubernetesGlobalService(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	t.Parallel()
	m := newKubeMesh(t, "global-service", 3, podDrain)
	east := m.pods("east")
	west := m.pods("west")
	if len(east) != 3 || len(west) != 3 {
		t.Fatalf("servers %q and %q", east, west)
	}
	m.waitAnswers("east", slices.Concat(east, west)...)
	t.Logf("90 requests of a pod in east: %v", m.answers("east", 90))

	const rate = 100
	stop := m.send("east", "http://shop/hostname", rate)
	began := time.Now()
	m.in("east", "scale", "deployment/shop", "--replicas=0")
	m.in("east", "wait", "--for=delete", "pod", "-l", "app=shop", inTime)
	m.waitAnswers("east", west...)
	t.Logf("with no server left in east: %v", m.answers("east", 90))
	m.in("east", "scale", "deployment/shop", "--replicas=3")
	m.in("east", "rollout", "status", "deployment/shop", inTime)
	m.waitAnswers("east", slices.Concat(m.pods("east"), west)...)
	lasted := time.Since(began)
	m.wantAllAnswered("while east went and came back", stop(), rate, lasted)
}

// kernels are the nodes' BPF maps, ordered by node name.
type kernels struct {
	nodes []identity.NodeName
	maps  map[identity.NodeName]*datapath.Maps
}

func (k *kube) kernels() *kernels {
	k.Helper()
	all := &kernels{maps: map[identity.NodeName]*datapath.Maps{}}
	for _, c := range mustState(k.T, k.bed).Clusters {
		for _, n := range c.Nodes {
			name := identity.NodeName{Cluster: c.Name, Node: n.Name}
			m, err := datapath.OpenMaps(k.bed.PinDir(c.Name, n.Name))
			if err != nil {
				k.Fatal(err)
			}
			k.Cleanup(func() { _ = m.Close() })
			all.nodes = append(all.nodes, name)
			all.maps[name] = m
		}
	}
	return all
}

// backends returns the sorted backends for new connections to an address in a
// node's BPF maps, or false if the address is unknown.
func (k *kernels) backends(n identity.NodeName, frontend netip.AddrPort) (addresses []netip.AddrPort, known bool, err error) {
	entries, err := k.maps[n].ListFrontends()
	for _, e := range entries {
		if e.Address != frontend.Addr() || e.Port != frontend.Port() || e.Outside {
			continue
		}
		known = true
		for _, b := range e.Backends {
			addresses = append(addresses, b.Address)
		}
	}
	slices.SortFunc(addresses, netip.AddrPort.Compare)
	return addresses, known, err
}

// api returns a client of a cluster's API server, valid until the test ends.
func (k *kube) api(cluster string) *kubeapi.Client {
	k.Helper()
	c, err := clusterOf(mustState(k.T, k.bed), cluster)
	if err != nil {
		k.Fatal(err)
	}
	a, err := k.bed.Internals().KubernetesAPI(c)
	if err != nil {
		k.Fatal(err)
	}
	a.HTTP.Timeout = 0 // watches last
	k.Cleanup(a.HTTP.CloseIdleConnections)
	return a
}

// propagation observes changes to the EndpointSlice of a Service in west that
// has no selector.
type propagation struct {
	*kube
	api      *kubeapi.Client
	path     string
	watched  chan sliceSeen
	kernels  *kernels
	node     identity.NodeName
	frontend netip.AddrPort
}

// sliceSeen is a watch event and its arrival time.
type sliceSeen struct {
	at        time.Time
	addresses []string
}

const probeService = `
apiVersion: v1
kind: Namespace
metadata: {name: propagation}
---
apiVersion: v1
kind: Service
metadata:
  name: probe
  namespace: propagation
  annotations: {service.cilium.io/global: "true"}
spec:
  ports: [{port: 80, targetPort: 8080}]
`

const probeSlice = `
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: probe-1
  namespace: propagation
  labels: {kubernetes.io/service-name: probe}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [10.2.1.200], nodeName: node1, conditions: {ready: true}}]
`

// The latency from a write to west's API server to east's BPF maps.
func TestKubernetesPropagation(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	testenv.Measures(t)
	const (
		changes = 80
		all     = 500 * time.Millisecond // from the write on; on an idle machine, the target is 25 ms
		ours    = 200 * time.Millisecond // from the watch event

		annotated = 2 * time.Second // including kubectl
	)
	k := kubernetesBed(t)
	k.apply("east", probeService)
	k.apply("west", probeService+probeSlice)
	address, err := netip.ParseAddr(k.kubectl("--context", "east", "-n", "propagation", "get", "service", "probe", "-o", "jsonpath={.spec.clusterIP}"))
	if err != nil {
		t.Fatal(err)
	}
	p := &propagation{
		kube: k, api: k.api("west"), path: "/apis/discovery.k8s.io/v1/namespaces/propagation/endpointslices", watched: make(chan sliceSeen, changes),
		kernels: k.kernels(), node: identity.NodeName{Cluster: "east", Node: "node1"}, frontend: netip.AddrPortFrom(address, 80),
	}
	k.eventually("the endpoint that there is from the start", func() string {
		if got, _, err := p.kernels.backends(p.node, p.frontend); len(got) != 1 || err != nil {
			return fmt.Sprintf("%v, %v", got, err)
		}
		return ""
	})
	defer p.watch()()
	var fromWrite, fromWatch []time.Duration
	for i := range changes {
		written, watched := p.change(i%2 == 0, fmt.Sprintf("10.2.1.%d", 201+i/2))
		fromWrite = append(fromWrite, written)
		fromWatch = append(fromWatch, watched)
	}
	t.Logf("%d changes, from the write to west's API until east's kernel has it: p50 %.1f ms, p99 %.1f ms; from when the API tells of it: p50 %.1f ms, p99 %.1f ms",
		changes, traffic.Percentile(fromWrite, 50), traffic.Percentile(fromWrite, 99), traffic.Percentile(fromWatch, 50), traffic.Percentile(fromWatch, 99))
	promiseWithin(t, "from a write to one API server until another cluster's kernel has it, p99", percentileOf(fromWrite, 99), all)
	promiseWithin(t, "from when the API server tells of it, p99", percentileOf(fromWatch, 99), ours)

	// Other tests wait for these as long as for Kubernetes, which a slow agent would pass.
	annotate := func(annotation, what string, done func() bool) {
		began := time.Now()
		k.kubectl("--context", "east", "-n", "propagation", "annotate", "--overwrite", "service", "probe", annotation)
		k.eventually(what, func() string {
			if !done() {
				return "not yet"
			}
			return ""
		})
		promiseWithin(t, "from kubectl annotate until "+what, time.Since(began), annotated)
	}
	mirrored := func() bool {
		return k.kubectl("--context", "east", "-n", "propagation", "get", "endpointslices", "-l", "multicluster.kubernetes.io/source-cluster=west", "-o", "name") != ""
	}
	backends := func(n int) func() bool {
		return func() bool {
			got, _, err := p.kernels.backends(p.node, p.frontend)
			return err == nil && len(got) == n
		}
	}
	annotate("service.cilium.io/global-sync-endpoint-slices=true", "another cluster's endpoints are an EndpointSlice", mirrored)
	annotate("service.cilium.io/global-sync-endpoint-slices-", "that EndpointSlice is gone", func() bool { return !mirrored() })
	annotate("service.cilium.io/global=false", "the kernel has no backend of another cluster", backends(0))
	annotate("service.cilium.io/global=true", "it has them again", backends(1))
}

func percentileOf(samples []time.Duration, p int) time.Duration {
	return time.Duration(traffic.Percentile(samples, p) * float64(time.Millisecond))
}

// watch follows the slice until the returned function is called.
func (p *propagation) watch() (stop func()) {
	p.Helper()
	ctx, cancel := context.WithCancel(p.Context())
	resp, err := p.api.Do(ctx, http.MethodGet, p.path+"?watch=true&fieldSelector=metadata.name%3Dprobe-1", "", nil)
	if err != nil {
		cancel()
		p.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		defer resp.Body.Close()
		events := json.NewDecoder(resp.Body)
		for {
			var event struct {
				Object struct {
					Endpoints []struct{ Addresses []string }
				}
			}
			if err := events.Decode(&event); err != nil {
				return
			}
			seen := sliceSeen{at: time.Now()}
			for _, e := range event.Object.Endpoints {
				seen.addresses = append(seen.addresses, e.Addresses...)
			}
			select {
			case p.watched <- seen:
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// change adds or removes an endpoint. It returns the latency to the BPF maps
// from the write, and from the watch event.
func (p *propagation) change(add bool, address string) (fromWrite, fromWatch time.Duration) {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.Context(), kubernetesWait)
	defer cancel()
	endpoints := []map[string]any{probeEndpoint("10.2.1.200")}
	if add {
		endpoints = append(endpoints, probeEndpoint(address))
	}
	patch, err := json.Marshal(map[string]any{"endpoints": endpoints})
	if err != nil {
		p.Fatal(err)
	}
	backend := netip.AddrPortFrom(netip.MustParseAddr(address), 8080)
	var wg sync.WaitGroup
	var failed error
	defer wg.Wait()
	began := time.Now()
	wg.Go(func() {
		resp, err := p.api.Do(ctx, http.MethodPatch, p.path+"/probe-1", "application/merge-patch+json", patch)
		if err != nil {
			failed = err
			cancel()
			return
		}
		_, _ = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
	})
	var there time.Time
	for there.IsZero() {
		got, _, err := p.kernels.backends(p.node, p.frontend)
		switch {
		case err == nil && len(got) == len(endpoints) && slices.Contains(got, backend) == add:
			there = time.Now()
		case wait.SleepErr(ctx, time.Millisecond) != nil:
			wg.Wait()
			p.Fatalf("%s is not as it should be in the kernel of %v after %v: %v, %v, %v", address, p.node, time.Since(began), got, err, failed)
		}
	}
	for {
		select {
		case seen := <-p.watched:
			if len(seen.addresses) == len(endpoints) && slices.Contains(seen.addresses, address) == add {
				return there.Sub(began), max(0, there.Sub(seen.at))
			}
		case <-ctx.Done():
			p.Fatalf("the watch did not deliver the change of %s", address)
		}
	}
}

func probeEndpoint(address string) map[string]any {
	return map[string]any{"addresses": []string{address}, "nodeName": "node1", "conditions": map[string]bool{"ready": true}}
}

// guard watches that backends which are healthy all the time stay in all kernels.
type guard struct {
	m       *kubeMesh
	kernels *kernels
	// frontends of shop, by cluster, and the backends that must stay.
	frontends map[string]netip.AddrPort
	healthy   []netip.AddrPort
	looks     atomic.Int64
}

// lost names a backend that is missing from a node's BPF maps.
func (g *guard) lost(n identity.NodeName) string {
	g.looks.Add(1)
	got, known, err := g.kernels.backends(n, g.frontends[n.Cluster])
	if err != nil || !known {
		return fmt.Sprintf("the kernel of %v does not know the service (%v)", n, err)
	}
	for _, b := range g.healthy {
		if !slices.Contains(got, b) {
			return fmt.Sprintf("the kernel of %v has lost %v, and has %v", n, b, got)
		}
	}
	return ""
}

// watch looks until the returned function is called.
func (g *guard) watch() (stop func()) {
	ctx, cancel := context.WithCancel(g.m.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		told := map[identity.NodeName]bool{}
		for wait.SleepErr(ctx, 5*time.Millisecond) == nil {
			for _, n := range g.kernels.nodes {
				problem := g.lost(n)
				for i := 1; i < 3 && problem != ""; i++ {
					problem = g.lost(n)
				}
				if problem != "" && !told[n] {
					told[n] = true
					g.m.Errorf("%s: %s", time.Now().Format("15:04:05.000"), problem)
				}
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// serving are the endpoints of shop that a cluster's API has as ready.
func (m *kubeMesh) serving(cluster string) (addresses []netip.AddrPort) {
	m.Helper()
	text := m.in(cluster, "get", "endpointslices", "-l", "kubernetes.io/service-name=shop", "-o",
		`jsonpath={range .items[*].endpoints[?(@.conditions.ready==true)]}{.addresses[0]}{"\n"}{end}`)
	for line := range strings.FieldsSeq(text) {
		a, err := netip.ParseAddr(line)
		if err != nil {
			m.Fatal(err)
		}
		addresses = append(addresses, netip.AddrPortFrom(a, 8080))
	}
	return addresses
}

// waitMapsMatchAPI waits until all BPF maps match both API servers, with the given
// number of backends.
func (g *guard) waitMapsMatchAPI(n int) {
	g.m.Helper()
	g.m.eventually("kernels as the APIs say", func() string {
		want := slices.Concat(g.m.serving("east"), g.m.serving("west"))
		slices.SortFunc(want, netip.AddrPort.Compare)
		if len(want) != n {
			return fmt.Sprintf("the APIs have %v, want %d; in west there are\n%s", want, n, g.m.in("west", "get", "deployments,replicasets,pods", "-o", "wide"))
		}
		for _, node := range g.kernels.nodes {
			if got, _, err := g.kernels.backends(node, g.frontends[node.Cluster]); err != nil || !slices.Equal(got, want) {
				return fmt.Sprintf("%v has %v, want %v (%v)", node, got, want, err)
			}
		}
		return ""
	})
}

// step runs part of a test and logs its duration.
func (k *kube) step(what string, do ...func() error) {
	k.Helper()
	began := time.Now()
	for _, f := range do {
		if err := f(); err != nil {
			k.Fatalf("%s: %v", what, err)
		}
	}
	k.Logf("%s: %s, %.1f s", began.Format("15:04:05.000"), what, time.Since(began).Seconds())
}

// The control plane of Kubernetes goes and comes back, and even forgets: the data path goes on.
func TestKubernetesFaults(t *testing.T) {
	testenv.Release(t, testenv.ControlPlane)
	// The kubelet stops the pod that the restored API server does not know. Agents
	// back off, so they may notice up to 6 s later.
	m := newKubeMesh(t, "faults", 2, 8)
	ctx := t.Context()
	g := &guard{m: m, kernels: m.kernels(), frontends: map[string]netip.AddrPort{}, healthy: slices.Concat(m.serving("east"), m.serving("west"))}
	for _, c := range []string{"east", "west"} {
		a, err := netip.ParseAddr(m.in(c, "get", "service", "shop", "-o", "jsonpath={.spec.clusterIP}"))
		if err != nil {
			t.Fatal(err)
		}
		g.frontends[c] = netip.AddrPortFrom(a, 80)
	}
	g.waitMapsMatchAPI(4)

	const rate = 50
	stops := map[string]func() *testbed.LoadResult{}
	for _, c := range []string{"east", "west"} {
		stops[c] = m.send(c, fmt.Sprintf("http://%v/hostname", g.frontends[c]), rate)
	}
	began := time.Now() // Only from here on do both clients run.
	end := sync.OnceFunc(g.watch())
	defer end()
	fault := func(do func(context.Context, testbed.Victim) error, kind, node string) func() error {
		return func() error { return do(ctx, testbed.Victim{Kind: kind, Cluster: "west", Node: node}) }
	}
	kill := m.bed.Kill
	start := m.bed.Start

	var away time.Time
	m.step("API server killed, for at least 5 s; meanwhile an agent is killed and started",
		func() error { away = time.Now(); return nil }, fault(kill, "apiserver", ""), fault(kill, "agent", "node1"), fault(start, "agent", "node1"),
		func() error { return wait.SleepErr(ctx, time.Until(away.Add(5*time.Second))) })
	m.step("API server started", fault(start, "apiserver", ""))
	m.step("API server stopped gracefully, as by an upgrade", func() error {
		return kill(ctx, testbed.Victim{Kind: "apiserver", Cluster: "west", Graceful: true})
	})
	m.step("API server started again", fault(start, "apiserver", ""))
	m.step("controller-manager killed", fault(kill, "controller-manager", ""))
	m.step("controller-manager started", fault(start, "controller-manager", ""))

	snapshot := filepath.Join(t.TempDir(), "west.db")
	m.step("snapshot", func() error { return m.bed.SnapshotKubernetes(ctx, "west", snapshot) })
	m.step("scaled up by one", func() error {
		m.in("west", "scale", "deployment/shop", "--replicas=3")
		g.waitMapsMatchAPI(5)
		return nil
	})
	m.step("restored", func() error { return m.bed.RestoreKubernetes(ctx, "west", snapshot) })
	m.step("kernels as the API says", func() error { g.waitMapsMatchAPI(4); return nil })
	// As Kubernetes advises after a restore. Those that wait to reach the API server wait for up to a minute.
	m.step("controller-manager and scheduler started anew", fault(kill, "controller-manager", ""), fault(kill, "scheduler", ""),
		fault(start, "controller-manager", ""), fault(start, "scheduler", ""))
	m.step("a change after the restore", func() error {
		m.in("west", "scale", "deployment/shop", "--replicas=3")
		g.waitMapsMatchAPI(5)
		return nil
	})
	lasted := time.Since(began)
	end()
	t.Logf("%d looks into kernels", g.looks.Load())
	for c, stop := range stops {
		m.wantAllAnswered("traffic of "+c, stop(), rate, lasted)
	}
	m.restartKubelets("west")
}
