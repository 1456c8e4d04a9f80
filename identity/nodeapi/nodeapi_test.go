package nodeapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/internal/dev/testenv"
)

// directory is a Directory in memory. Package k8s tests the real one.
type directory struct {
	mu      sync.Mutex
	entries map[string]string
}

func newDirectory() *directory { return &directory{entries: map[string]string{}} }

func (d *directory) Replicas(context.Context) (map[string]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.entries), nil
}

func (d *directory) PatchReplicas(_ context.Context, patch map[string]*string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, value := range patch {
		delete(d.entries, key)
		if value != nil {
			d.entries[key] = *value
		}
	}
	return nil
}

// testReplica accepts the tokens "of-NODE". Its service names the caller.
type testReplica struct {
	health.UnimplementedHealthServer
	server  *Server
	address netip.AddrPort
	stop    func()
	reviews atomic.Int32
	failure atomic.Pointer[error]
}

func (r *testReplica) Check(ctx context.Context, _ *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	return &health.HealthCheckResponse{}, grpc.SetHeader(ctx, metadata.Pairs("node", Node(ctx), "replica", r.address.String()))
}

func (r *testReplica) Watch(_ *health.HealthCheckRequest, stream health.Health_WatchServer) error {
	err := stream.Send(&health.HealthCheckResponse{})
	<-stream.Context().Done()
	return err
}

func (r *testReplica) review(_ context.Context, token string) (string, error) {
	r.reviews.Add(1)
	if err := r.failure.Load(); err != nil {
		return "", *err
	}
	if node, ok := strings.CutPrefix(token, "of-"); ok {
		return node, nil
	}
	return "", ErrDenied
}

func startReplica(t *testing.T, d Directory, address string, reviewEvery time.Duration) *testReplica {
	t.Helper()
	l, err := Listen(t.Context(), netip.MustParseAddrPort(address))
	if err != nil {
		t.Fatal(err)
	}
	r := &testReplica{address: netip.MustParseAddrPort(l.Addr().String())}
	s, err := NewServer(ServerConfig{
		Authenticate: r.review, Directory: d, ReviewEvery: reviewEvery, Log: slog.New(slog.DiscardHandler),
		Addresses: func(context.Context) ([]netip.Addr, error) { return []netip.Addr{nodeIP}, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	r.server = s
	health.RegisterHealthServer(s, r)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, l) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		if <-done != nil {
			t.Error("Serve failed")
		}
	})
	t.Cleanup(r.stop)
	testenv.Succeeds(t, "the call", s.Problem)
	return r
}

const anyPort = "127.0.0.1:0"

// nodeIP is the source of clients' connections, and the only node's address.
var nodeIP = netip.MustParseAddr("127.0.0.1")

func newTestClient(t *testing.T, d Directory, token string) (c *Client, tokenFile string) {
	t.Helper()
	tokenFile = filepath.Join(t.TempDir(), "token")
	err := os.WriteFile(tokenFile, []byte(token+"\n"), 0o600)
	if err == nil {
		c, err = NewClient(d, tokenFile)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, tokenFile
}

// call returns the node and the replica that the handler reports.
func call(t *testing.T, c *Client) (node, replica string, err error) {
	var header metadata.MD
	_, err = health.NewHealthClient(c).Check(t.Context(), &health.HealthCheckRequest{}, grpc.Header(&header))
	return strings.Join(header["node"], ""), strings.Join(header["replica"], ""), err
}

func TestHandlersLearnTheNode(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	r := startReplica(t, d, anyPort, time.Hour)
	c, tokenFile := newTestClient(t, d, "of-node1")
	for range 3 {
		if node, _, err := call(t, c); node != "node1" || err != nil {
			t.Fatalf("node %q, %v", node, err)
		}
	}
	if n := r.reviews.Load(); n != 1 {
		t.Errorf("%d reviews of one token", n)
	}
	for _, token := range []string{"forged", ""} {
		stranger, _ := newTestClient(t, d, token)
		if _, _, err := call(t, stranger); status.Code(err) != codes.Unauthenticated {
			t.Errorf("token %q: %v", token, err)
		}
	}
	// An authenticated connection does not vouch for later calls.
	if err := os.WriteFile(tokenFile, []byte("forged"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := call(t, c); status.Code(err) != codes.Unauthenticated {
		t.Errorf("after the token changed: %v", err)
	}
}

func TestUnlistedServerGetsNoToken(t *testing.T) {
	t.Parallel()
	unlisted := startReplica(t, newDirectory(), anyPort, 0)
	// It has the address of a replica that crashed.
	d := newDirectory()
	d.entries["crashed"] = fmt.Sprintf(`{"address":%q,"renewed":%q}`, unlisted.address, time.Now().Format(time.RFC3339))
	c, _ := newTestClient(t, d, "of-node1")
	if _, _, err := call(t, c); err == nil || !strings.Contains(err.Error(), "key is not listed") {
		t.Errorf("call: %v", err)
	}
	startReplica(t, d, anyPort, 0)
	testenv.Succeeds(t, "the call", func() error { _, _, err := call(t, c); return err })
	if unlisted.reviews.Load() != 0 {
		t.Error("the unlisted server received a token")
	}
}

func TestFailover(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*testReplica){
		"stopped":            func(r *testReplica) { r.stop() },
		"without API server": func(r *testReplica) { r.failure.Store(new(errors.New("connection refused"))) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory()
			first := startReplica(t, d, anyPort, time.Millisecond)
			c, _ := newTestClient(t, d, "of-node1")
			if _, _, err := call(t, c); err != nil {
				t.Fatal(err)
			}
			second := startReplica(t, d, anyPort, 0)
			fail(first)
			testenv.Succeeds(t, "the call", func() error {
				if _, replica, err := call(t, c); replica != second.address.String() {
					return fmt.Errorf("replica %q, %v", replica, err)
				}
				return nil
			})
		})
	}
}

func TestReplicasShareAPort(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	startReplica(t, d, startReplica(t, d, anyPort, 0).address.String(), 0)
	for i := range 6 {
		c, _ := newTestClient(t, d, fmt.Sprint("of-node", i))
		if _, _, err := call(t, c); err != nil {
			t.Error(err)
		}
	}
}

func TestStreamEndsWithItsToken(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	r := startReplica(t, d, anyPort, 20*time.Millisecond)
	c, _ := newTestClient(t, d, "of-node1")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	stream, err := health.NewHealthClient(c).Watch(ctx, &health.HealthCheckRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	r.failure.Store(&ErrDenied)
	if _, err := stream.Recv(); status.Code(err) != codes.Unauthenticated {
		t.Errorf("the stream ended with %v", err)
	}
}

func TestCallsAreLimitedPerNode(t *testing.T) {
	t.Parallel()
	d := newDirectory()
	startReplica(t, d, anyPort, 0)
	busy, _ := newTestClient(t, d, "of-busy")
	var err error
	calls := 0
	for ; err == nil && calls < 20*callBurst; calls++ {
		_, _, err = call(t, busy)
	}
	if status.Code(err) != codes.ResourceExhausted || calls < callBurst {
		t.Errorf("call %d: %v", calls, err)
	}
	other, _ := newTestClient(t, d, "of-other")
	if _, _, err := call(t, other); err != nil {
		t.Errorf("another node: %v", err)
	}
}

type connFrom struct {
	net.Conn
	ip netip.Addr
}

func (c connFrom) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.ip, 1)) }
func (connFrom) Close() error           { return nil }

func TestConnectionLimits(t *testing.T) {
	l := limit(nil, newNodeAddresses())
	open := func(host, n int) (admitted []*conn) {
		for range n {
			if c := l.admit(connFrom{ip: netip.AddrFrom4([4]byte{192, 0, 2, byte(host)})}); c != nil {
				admitted = append(admitted, c)
			}
		}
		return admitted
	}
	all := open(0, 100)
	claimed := 0
	for _, c := range all {
		if c.claim("node1") {
			claimed++
		}
	}
	if len(all) != maxAnonymousPerAddress || claimed != maxPerNode {
		t.Errorf("one address has %d connections, and one node %d", len(all), claimed)
	}
	for host := 1; host < 100; host++ {
		all = append(all, open(host, 2)...)
	}
	if len(all) != maxAnonymous+maxPerNode {
		t.Errorf("%d connections in total", len(all))
	}
	for _, c := range all {
		c.Close()
	}
	if l.anonymous+len(l.bySource)+len(l.byNode) != 0 {
		t.Errorf("after closing all: %d, %v, %v", l.anonymous, l.bySource, l.byNode)
	}
}

func TestDirectoryPatch(t *testing.T) {
	now := time.Now()
	aged := func(age time.Duration) string {
		return fmt.Sprintf(`{"address":"192.0.2.1:7966","renewed":%q}`, now.Add(-age).Format(time.RFC3339))
	}
	self := replica{netip.MustParseAddrPort("192.0.2.2:7966"), now}
	if patch := directoryPatch(map[string]string{"self": aged(time.Second), "other": aged(2 * time.Minute)}, "self", self); len(patch) != 0 {
		t.Errorf("nothing is due, but the patch is %v", patch)
	}
	patch := directoryPatch(map[string]string{"self": aged(time.Hour), "crashed": aged(time.Hour), "damaged": "{"}, "self", self)
	if len(patch) != 3 || patch["self"] == nil || patch["crashed"] != nil || patch["damaged"] != nil {
		t.Errorf("patch: %v", patch)
	}
}
