package e2e

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// realBinary builds clustermesh once for all tests, in binaryDir. A virtual machine
// has no Go, and brings the binary along.
var realBinary = sync.OnceValues(func() (string, error) {
	if _, err := exec.LookPath("go"); err != nil {
		return exec.LookPath("clustermesh")
	}
	return buildProgram("clustermesh")
})

func buildProgram(name string, flags ...string) (string, error) {
	path := filepath.Join(binaryDir, name)
	// Unlike "go build", "go run" caches the linked binary, which saves ten seconds
	// per test process. cp copies it out.
	args := slices.Concat([]string{"run", "-exec", "cp"}, flags, []string{"causeway/cmd/clustermesh", path})
	cmd := exec.Command("go", args...)
	if slices.Contains(flags, "-race") { // CI turns cgo off, which the race detector needs.
		cmd.Env = append(cmd.Environ(), "CGO_ENABLED=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building clustermesh: %w\n%s", err, out)
	}
	return path, nil
}

// mesh is a test-bed with the global Service shop, a backend on every node, and
// a client in each cluster.
type mesh struct {
	*testing.T
	bed  *testbed.Bed
	shop string // URL of the service, at the IPv4 address that east gave it
}

const shop = `apiVersion: v1
kind: Service
metadata:
  name: shop
  annotations: {service.cilium.io/global: "true"}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: shop}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: packets, protocol: UDP, port: 80, targetPort: 8080}]
`

func newMesh(t *testing.T) *mesh { return newMeshOf(t, testbed.Options{}) }

// newMeshOf is newMesh with options.
func newMeshOf(t *testing.T, o testbed.Options) *mesh {
	t.Helper()
	testenv.Bed(t)
	var err error
	if o.Binary, err = realBinary(); err != nil {
		t.Fatal(err)
	}
	m := &mesh{T: t, bed: mustUp(t, o)}
	servers := 0
	for _, c := range []string{"east", "west"} {
		for _, n := range m.nodesOf(c) {
			m.server(c, n, "shop-"+n)
			servers++
		}
		m.pod(testbed.PodSpec{Cluster: c, Node: "node1", Name: "client", Labels: map[string]string{"app": "client"}, Command: []string{"sleep", "infinity"}})
		client := m.bed.Client(c, "node1")
		results, err := client.ApplyServices(t.Context(), []byte(shop))
		client.Close()
		if err != nil {
			t.Fatal(err)
		}
		if c == "east" {
			m.shop = "http://" + results[0].ClusterIPs[0] + "/"
		}
	}
	m.waitBackends(servers)
	return m
}

func (m *mesh) nodesOf(cluster string) (names []string) {
	m.Helper()
	c, err := clusterOf(mustState(m.T, m.bed), cluster)
	if err != nil {
		m.Fatal(err)
	}
	for _, n := range c.Nodes {
		names = append(names, n.Name)
	}
	return names
}

func (m *mesh) pod(spec testbed.PodSpec) *testbed.PodStatus {
	m.Helper()
	pod, err := m.bed.RunPod(m.Context(), spec)
	if err != nil {
		m.Fatal(err)
	}
	return pod
}

// server starts a backend of shop.
func (m *mesh) server(cluster, node, name string) *testbed.PodStatus {
	m.Helper()
	return m.pod(testbed.PodSpec{
		Cluster: cluster, Node: node, Name: name, Labels: map[string]string{"app": "shop"}, ReadyPort: 8080,
		Command: []string{"clustermesh", "testbed", "serve", "--name", cluster + "/" + name},
	})
}

// eventually waits until problem returns "".
func (m *mesh) eventually(what string, problem func() string) {
	m.Helper()
	ctx, cancel := context.WithTimeout(m.Context(), time.Minute)
	defer cancel()
	for backoff := newPollBackoff(); ; {
		p := problem()
		if p == "" {
			return
		}
		if measurePromises {
			backoff = newPollBackoff() // how long it took is measured
		}
		if wait.SleepErr(ctx, min(backoff.next(), 200*time.Millisecond)) != nil {
			m.Fatalf("%s: %s", what, p)
		}
	}
}

// kernel returns the addresses of shop's backends as a node's kernel has them, "ADDRESS:PORT ID" each.
func (m *mesh) kernel(cluster, node string) (backends []string) {
	m.Helper()
	client := m.bed.Client(cluster, node)
	defer client.Close()
	frontends, err := client.BPFLB(m.Context())
	if err != nil {
		m.Fatal(err)
	}
	for _, f := range frontends {
		if !strings.HasPrefix(m.shop, "http://"+f.Address+"/") || f.Protocol != "TCP" {
			continue
		}
		for _, b := range f.Backends {
			backends = append(backends, fmt.Sprintf("%s:%d %d", b.Address, b.Port, b.ID))
		}
	}
	return backends
}

// waitBackends waits until every node's kernel has n backends of shop.
func (m *mesh) waitBackends(n int) {
	m.Helper()
	for _, c := range []string{"east", "west"} {
		for _, node := range m.nodesOf(c) {
			m.eventually("backends of "+c+"/"+node, func() string {
				if got := m.kernel(c, node); len(got) != n {
					return fmt.Sprintf("%d in the kernel, want %d: %q", len(got), n, got)
				}
				return ""
			})
		}
	}
}

// mayBeLost is how long a packet may go unacknowledged. A request has longer: a
// client on a busy machine falls seconds behind, which is no fault of the network.
const mayBeLost = 5 * time.Second

// load runs traffic in a client pod until the context ends or d is over.
func (m *mesh) load(ctx context.Context, cluster string, rate int, d time.Duration) (*testbed.LoadResult, error) {
	return m.loadIn(ctx, cluster, []string{
		"--url", m.shop, "--rate", fmt.Sprint(rate), "--duration", d.String(), "--timeout", mayTake.String(), "--ack-timeout", mayBeLost.String(),
	})
}

// wantAll checks that every request succeeded, and that exactly these clusters
// responded.
func (m *mesh) wantAll(r *testbed.LoadResult, err error, clusters ...string) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
	if r.Failed > 0 || r.Requests == 0 || len(r.By) != len(clusters) {
		m.Errorf("%d requests, %d failed %v, answered by %v, want %v", r.Requests, r.Failed, r.Errors, r.By, clusters)
	}
	for _, c := range clusters {
		if r.By[c] == 0 {
			m.Errorf("nothing was answered by %s: %v", c, r.By)
		}
	}
}

// during sends traffic from a cluster's client before, while and after fn runs,
// and returns the result.
func (m *mesh) during(cluster string, rate int, fn func()) *testbed.LoadResult {
	m.Helper()
	total, failed := m.load(m.Context(), cluster, rate, 200*time.Millisecond)
	if failed != nil {
		m.Fatal(failed)
	}
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for {
			r, err := m.load(m.Context(), cluster, rate, time.Second)
			if err != nil {
				failed = err
				return
			}
			total = plus(total, r)
			select {
			case <-stop:
				return
			default:
			}
		}
	})
	func() {
		defer wg.Wait()
		defer close(stop)
		fn()
	}()
	if failed != nil {
		m.Fatal(failed)
	}
	return total
}

func plus(r *testbed.LoadResult, s *testbed.LoadResult) *testbed.LoadResult {
	if r == nil {
		return s
	}
	r.Requests += s.Requests
	r.Failed += s.Failed
	for k, n := range s.By {
		r.By[k] += n
	}
	for k, n := range s.Errors {
		r.Errors[k] += n
	}
	return r
}

func TestGlobalService(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	m := newMesh(t)
	ctx := t.Context()
	for _, c := range []string{"east", "west"} {
		r, err := m.load(ctx, c, 200, time.Second)
		m.wantAll(r, err, "east", "west")
	}

	for _, node := range []string{"east/node1", "west/node2"} {
		// No check may ever fail. On a busy machine, a late node can keep the verdict from being "ok".
		m.eventually("troubleshoot on "+node+" ends with ok", func() string {
			out := m.command(node, "clustermesh", "troubleshoot", "service/shop")
			if strings.Count(out, "ok      connection  to ") != 2 {
				t.Fatalf("troubleshoot says of the service: %s", out)
			}
			if !strings.HasSuffix(out, "default/shop: ok\n") {
				return out
			}
			return ""
		})
	}

	t.Run("taking backends away and back", func(t *testing.T) {
		askConnected := m.connectOnce("east")
		r := m.during("east", 200, func() {
			for _, pod := range []string{"shop-node1", "shop-node2"} {
				if _, err := m.bed.DeletePod(ctx, "east", pod, testbed.DefaultGrace); err != nil {
					t.Fatal(err)
				}
			}
			m.waitBackends(2)
		})
		m.wantAll(r, nil, "east", "west")
		askConnected()
		r, err := m.load(ctx, "east", 200, time.Second)
		m.wantAll(r, err, "west")
		m.server("east", "node1", "shop-node1")
		m.waitBackends(3)
		r, err = m.load(ctx, "east", 200, time.Second)
		m.wantAll(r, err, "east", "west")
	})

	t.Run("the VNI is the client's identity", func(t *testing.T) {
		vnis := m.sniffVNIs(func() {
			if _, err := m.load(ctx, "east", 100, 500*time.Millisecond); err != nil {
				t.Fatal(err)
			}
		})
		client := m.bed.Client("east", "node1")
		defer client.Close()
		endpoints, err := client.Endpoints(ctx)
		if err != nil {
			t.Fatal(err)
		}
		var want identity.Number
		for _, e := range endpoints {
			if e.Name == "client" {
				want = e.Identity
			}
		}
		// The third address of a node's pod CIDR is its tunnel address.
		node1 := "10.1.1.2"
		west1 := "10.2.1.2"
		west2 := "10.2.2.2"
		if want == 0 || vnis[[2]string{node1, west1}] != want || vnis[[2]string{node1, west2}] != want {
			t.Errorf("packets from the client's node to west carry %v, want %d", vnis, want)
		}
		if back := vnis[[2]string{west1, node1}]; back.Cluster() != 2 {
			t.Errorf("answers carry %d, which is not of cluster 2", back)
		}
	})
}

// tunneledVNI returns the tunnel addresses and the VNI of a packet inside WireGuard,
// in either encoding of docs/develop/formats.md.
func tunneledVNI(p []byte) (ends [2]string, vni identity.Number, ok bool) {
	address := func(at int) string { return netip.AddrFrom4([4]byte(p[at:])).String() }
	switch {
	case len(p) < 40:
		return ends, 0, false
	case p[0] == 0x45 && p[9] == syscall.IPPROTO_UDP && binary.BigEndian.Uint16(p[22:]) == 4789: // RFC 7348
		return [2]string{address(12), address(16)}, identity.Number(binary.BigEndian.Uint32(p[32:]) >> 8), true
	case p[0]>>4 == 6 && p[6] == syscall.IPPROTO_TCP: // compact TCP
		return [2]string{address(8), address(24)}, identity.Number(binary.BigEndian.Uint32(p[16:])), true
	}
	return ends, 0, false
}

// sniffVNIs captures pods' packets at both ends of WireGuard while fn
// runs, and returns their VNIs by source and destination.
func (m *mesh) sniffVNIs(fn func()) map[[2]string]identity.Number {
	m.Helper()
	var mu sync.Mutex
	vnis := map[[2]string]identity.Number{}
	see := func(p []byte) {
		ends, number, ok := tunneledVNI(p)
		if !ok || number.Reserved() { // A node's own echoes have a reserved identity.
			return
		}
		mu.Lock()
		defer mu.Unlock()
		vnis[ends] = number
	}
	var taps []*tap
	for _, node := range []string{"east/node1", "west/node1", "west/node2"} {
		at, _ := testbed.ParseNode(node)
		s, err := newTap(m.bed.Internals().NodeNS(at.Cluster, at.Node), see)
		if err != nil {
			m.Fatal(err)
		}
		taps = append(taps, s)
	}
	fn()
	for _, s := range taps {
		if _, err := s.stop(); err != nil {
			m.Error(err)
		}
	}
	return vnis
}

// An agent that is killed and started again loses no request, and no established connection.
func TestAgentRestartsUnderTraffic(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := newMesh(t)
	victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	const rounds = 20
	pod := m.server("west", "node2", "kept")
	m.waitBackends(5)
	endKept := m.keepConnection("east", "client", pod.Address)
	r := m.during("east", 500, func() {
		for range rounds {
			if err := m.bed.Kill(t.Context(), victim); err != nil {
				t.Fatal(err)
			}
			if err := m.bed.Start(t.Context(), victim); err != nil {
				t.Fatal(err)
			}
		}
	})
	m.wantAll(r, nil, "east", "west")
	t.Logf("%d requests, %d failed", r.Requests, r.Failed)
	if requests, err := endKept(); err != nil || requests == 0 {
		t.Errorf("on one kept connection: %d requests, %v", requests, err)
	}
	m.waitBackends(5)
}

// keepConnection sends sequential requests from a pod's namespace on one
// connection, which must stay open. The returned function stops and counts them.
// An http.Client would silently reconnect if its writer got no CPU for 50 ms
// after a response.
func (m *mesh) keepConnection(cluster, pod string, server netip.Addr) (end func() (requests int, err error)) {
	m.Helper()
	return m.keepConnectionThrough(mayBeLost, cluster, pod, server)
}

// keepConnectionThrough is keepConnection for a connection that may stall for a time.
func (m *mesh) keepConnectionThrough(
	stall time.Duration, cluster, pod string, server netip.Addr,
) (end func() (requests int, err error)) {
	m.Helper()
	var conn net.Conn
	if err := host.InNS(m.bed.Internals().PodNS(cluster, pod), func() (err error) {
		conn, err = m.bed.Internals().Dialer(testbed.LoadOptions{AckTimeout: stall}).DialContext(m.Context(), "tcp", netip.AddrPortFrom(server, 8080).String())
		return err
	}); err != nil {
		m.Fatal(err)
	}
	answers := bufio.NewReader(conn)
	ask := func() error {
		if err := conn.SetDeadline(time.Now().Add(mayTake)); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", server); err != nil {
			return err
		}
		resp, err := http.ReadResponse(answers, nil)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK || resp.Close {
			return fmt.Errorf("status %s, closes the connection %t: %w", resp.Status, resp.Close, err)
		}
		return nil
	}
	ctx, cancel := context.WithCancel(m.Context())
	var requests int
	var failed error
	var wg sync.WaitGroup
	wg.Go(func() {
		for failed == nil && wait.SleepErr(ctx, 10*time.Millisecond) == nil {
			failed = ask()
			requests++
		}
	})
	return func() (int, error) {
		cancel()
		wg.Wait()
		return requests, errors.Join(failed, conn.Close())
	}
}

// An etcd outage changes nothing. Afterwards agents resync without touching a
// BPF map entry.
func TestEtcdOutageUnderTraffic(t *testing.T) {
	testenv.Release(t, testenv.Store)
	testenv.Measures(t)
	t.Parallel()
	m := newMesh(t)
	ctx := t.Context()
	victim := testbed.Victim{Kind: "kvstore", Cluster: "west"}
	before := strings.Join(m.kernel("east", "node1"), " ")
	var flapped string
	r := m.during("east", 200, func() {
		watchCtx, stop := context.WithCancel(ctx)
		var wg sync.WaitGroup
		wg.Go(func() {
			for wait.SleepErr(watchCtx, 5*time.Millisecond) == nil {
				if now := strings.Join(m.kernel("east", "node1"), " "); now != before {
					flapped = now
				}
			}
		})
		defer wg.Wait()
		defer stop()
		if err := m.bed.Kill(ctx, victim); err != nil {
			t.Fatal(err)
		}
		killed := time.Now()
		m.eventually("east notices", func() string {
			client := m.bed.Client("east", "node1")
			defer client.Close()
			if st, err := client.Status(ctx); err != nil || st.OK {
				return fmt.Sprintf("status ok, %v", err)
			}
			return ""
		})
		promiseWithin(t, "the loss of a store is noticed", time.Since(killed), 2*time.Second)
		if err := m.bed.Start(ctx, victim); err != nil {
			t.Fatal(err)
		}
		started := time.Now()
		m.eventually("all is well again", func() string {
			st, err := m.bed.Status(ctx)
			if err != nil || !st.OK {
				return fmt.Sprintf("%+v, %v", st, err)
			}
			return ""
		})
		promiseWithin(t, "a store that is back is found", time.Since(started), 5*time.Second)
	})
	m.wantAll(r, nil, "east", "west")
	if flapped != "" {
		t.Errorf("the kernel had %s, then %s", before, flapped)
	}
	m.server("west", "node1", "late")
	m.waitBackends(5)
}

// A node that was cut off comes back with its pods; a pod that went while its agent was away is forgotten.
func TestNodeReturns(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := newMesh(t)
	ctx := t.Context()
	node := testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"}
	if err := m.bed.Kill(ctx, node); err != nil {
		t.Fatal(err)
	}
	if err := m.bed.Start(ctx, node); err != nil {
		t.Fatal(err)
	}
	m.waitBackends(4)
	r, err := m.load(ctx, "east", 200, time.Second)
	m.wantAll(r, err, "east", "west")

	agent := testbed.Victim{Kind: "agent", Cluster: "west", Node: "node2"}
	if err := m.bed.Kill(ctx, agent); err != nil {
		t.Fatal(err)
	}
	if warning, err := m.bed.DeletePod(ctx, "west", "shop-node2", 0); err != nil || warning == "" {
		t.Fatalf("%q, %v", warning, err)
	}
	if err := m.bed.Start(ctx, agent); err != nil {
		t.Fatal(err)
	}
	m.waitBackends(3)

	// The kernel removes a pod's link some time after its namespace was let go of,
	// which on a busy machine may be after the next agent has found the link.
	m.server("west", "node2", "lingers")
	m.waitBackends(4)
	space, err := os.Open(host.NetnsPath(m.bed.Internals().PodNS("west", "lingers")))
	if err != nil {
		t.Fatal(err)
	}
	defer space.Close()
	if err := m.bed.Kill(ctx, agent); err != nil {
		t.Fatal(err)
	}
	if _, err := m.bed.DeletePod(ctx, "west", "lingers", 0); err != nil {
		t.Fatal(err)
	}
	if err := m.bed.Start(ctx, agent); err != nil {
		t.Fatal(err)
	}
	space.Close()
	m.waitBackends(3)
	m.wantTimerSlack(plan.CgroupAgent("west", "node2"), "500000\n")
	m.wantTimerSlack(plan.CgroupWireGuard("west", "node2"), "50000\n")
}

// wantTimerSlack checks the timer slack of a cgroup's threads, in nanoseconds.
// Processes inherit it by default.
func (m *mesh) wantTimerSlack(cgroup, want string) {
	m.Helper()
	s, err := m.bed.State()
	if err != nil {
		m.Fatal(err)
	}
	threads, err := os.ReadFile(filepath.Join(s.CgroupRoot, cgroup, "cgroup.threads"))
	if err != nil || len(threads) == 0 {
		m.Fatalf("no thread in %s: %v", cgroup, err)
	}
	for thread := range strings.FieldsSeq(string(threads)) {
		if got, err := os.ReadFile("/proc/" + thread + "/timerslack_ns"); err == nil && string(got) != want {
			m.Errorf("thread %s in %s has %q, want %q", thread, cgroup, got, want)
		}
	}
}

// Clusters that cannot reach each other go on by themselves, and find each other again.
func TestPartitionedClusters(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := newMesh(t)
	ctx := t.Context()
	if err := m.bed.Partition(ctx, testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	m.server("east", "node1", "meanwhile")
	m.eventually("east's own new backend", func() string {
		if got := m.kernel("east", "node2"); len(got) != 5 {
			return fmt.Sprint(got)
		}
		return ""
	})
	if got := m.kernel("west", "node1"); len(got) != 4 {
		t.Errorf("west has %q behind the partition", got)
	}
	if err := m.bed.HealAll(ctx); err != nil {
		t.Fatal(err)
	}
	m.waitBackends(5)
	r, err := m.load(ctx, "west", 200, time.Second)
	m.wantAll(r, err, "east", "west")
}

// Anyone who can write to etcd can inject invalid entries. Each is rejected with
// a reason, and affects nothing else.
func TestBadEntriesAreRefusedAndShown(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newMesh(t)
	store := m.store("west")
	before := m.kernel("east", "node1")
	nodeEntry := func(name, address, podCIDR string) []byte {
		return identity.EncodeNode(identity.Node{
			Cluster: "west", ClusterID: 2, Name: name, Address: netip.MustParseAddr(address), PodCIDRs: []netip.Prefix{netip.MustParsePrefix(podCIDR)},
			Instance: "another-machine-0123456789", Incarnation: 1, Sequence: 1,
		})
	}
	addressEntry := func(ip, node string, id identity.Number) []byte {
		return identity.EncodeAddress(identity.Address{
			Cluster: "west", ClusterID: 2, Prefix: netip.MustParsePrefix(ip + "/32"), Identity: id, Node: node, Endpoint: "default/x",
			Incarnation: 1, Sequence: 1,
		})
	}
	bad := map[string]struct {
		value  []byte
		reason string
	}{
		"nodes/west/node7":          {[]byte("not JSON"), "node entry"},
		"nodes/west/node8":          {nodeEntry("node8", "172.29.2.11", "10.2.8.0/24"), "is already used by node west/node1"},
		"nodes/west/node9":          {nodeEntry("node9", "172.29.2.19", "10.1.1.0/24"), "outside of cluster west's"},
		"addresses/west/10.1.1.2":   {addressEntry("10.1.1.2", "node1", identity.Compose(2, 400)), "outside of node west/node1's"},
		"addresses/west/10.2.1.99":  {addressEntry("10.2.1.99", "node1", identity.Compose(1, 400)), "belongs to cluster 1"},
		"addresses/west/10.2.1.98":  {addressEntry("10.2.1.98", "nobody", identity.Compose(2, 400)), "node west/nobody"},
		"services/west/default/bad": {[]byte(`{"affinity":"nearby"}`), "service entry"},
		"nonsense":                  {[]byte("x"), "unknown entry kind"},
	}
	for key, entry := range bad {
		if err := store.Put(t.Context(), kvstore.Prefix+key, entry.value); err != nil {
			t.Fatal(err)
		}
	}
	east := m.bed.Client("east", "node1")
	defer east.Close()
	refused := func() map[string]string {
		status, err := east.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		shown := map[string]string{}
		for _, r := range status.Refusals {
			shown[strings.TrimPrefix(r.Key, kvstore.Prefix)] = r.Reason
		}
		return shown
	}
	m.eventually("refusals in status", func() string {
		shown := refused()
		for key, entry := range bad {
			if !strings.Contains(shown[key], entry.reason) {
				return fmt.Sprintf("%s: %q, want %q", key, shown[key], entry.reason)
			}
		}
		return ""
	})
	if after := m.kernel("east", "node1"); !slices.Equal(after, before) {
		t.Errorf("the service's backends were %q, and are %q", before, after)
	}
	r, err := m.load(t.Context(), "east", 200, time.Second)
	m.wantAll(r, err, "east", "west")
	for key := range bad {
		if err := store.Delete(t.Context(), kvstore.Prefix+key); err != nil {
			t.Fatal(err)
		}
	}
	none := func() string {
		if shown := refused(); len(shown) > 0 {
			return fmt.Sprint(shown)
		}
		return ""
	}
	m.eventually("what is gone is shown no more", none)

	// So are the own cluster's records of peers: of one that is followed, and of one that never was.
	own := m.store("east")
	followed := records.PeerKey("west")
	unknown := records.PeerKey("south")
	record, err := own.Get(t.Context(), followed)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(own.Put(t.Context(), followed, []byte("{}")), own.Put(t.Context(), unknown, []byte("{}"))); err != nil {
		t.Fatal(err)
	}
	m.eventually("damaged records in status", func() string {
		if shown := refused(); len(shown) != 2 {
			return fmt.Sprint(shown)
		}
		return ""
	})
	if err := errors.Join(own.Put(t.Context(), followed, record.Value), own.Delete(t.Context(), unknown)); err != nil {
		t.Fatal(err)
	}
	m.eventually("what is mended or gone is shown no more", none)
}

// store connects to a cluster's etcd with its agents' certificate.
func (m *mesh) store(cluster string) kvstore.Store {
	m.Helper()
	return m.storeWith(cluster, m.bed.Internals().PKI(cluster), "agent.crt", "agent.key", "ca.crt")
}
