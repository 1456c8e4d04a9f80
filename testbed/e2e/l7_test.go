package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// annotations of a service that is balanced at L7, and more.
func l7Shop(more string) string {
	return strings.Replace(shop, `{service.cilium.io/global: "true"}`, `{service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled`+more+`}`, 1)
}

// l7Mesh is two clusters of two nodes with three servers of shop in each, balanced at L7.
func l7Mesh(t *testing.T) *mesh {
	m := newMesh(t)
	for _, c := range []string{"east", "west"} {
		m.server(c, "node2", "shop-more")
	}
	m.waitBackends(6)
	m.apply(l7Shop(""))
	return m
}

// apply redeclares shop in both clusters, and waits until east's proxies have it.
func (m *mesh) apply(manifest string) {
	m.Helper()
	for _, c := range []string{"east", "west"} {
		client := m.bed.Client(c, "node1")
		_, err := client.ApplyServices(m.Context(), []byte(manifest))
		client.Close()
		if err != nil {
			m.Fatal(err)
		}
	}
	weighted := strings.Contains(manifest, "causeway.io/clusters")
	m.eventually("the proxy of east/node1", func() string {
		out, err := m.cli("l7", "list", "-o", "json")
		if err != nil || strings.Contains(out, `"weights"`) != weighted || strings.Count(out, `"address"`) < 6 {
			return fmt.Sprintf("%v: %s", err, out)
		}
		return ""
	})
	m.eventually("connections to the proxy", func() string {
		r, err := m.shopLoad("east", "http1", "--requests", "1", "--rate", "10", "--timeout", "5s") // It is tried again.
		if err != nil || r.Failed > 0 {
			return fmt.Sprintf("%v, %s", err, brief(r))
		}
		return ""
	})
}

// cli runs clustermesh against the test-bed.
func (m *mesh) cli(args ...string) (string, error) {
	var out, errOut bytes.Buffer
	node := testbed.Target{Cluster: "east", Node: "node1"}
	code, err := m.bed.Exec(m.Context(), node, append([]string{"clustermesh"}, args...), testbed.Stdio{Out: &out, Err: &errOut})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit code %d: %s", code, errOut.String())
	}
	return out.String(), err
}

// shopLoad sends requests from a cluster's client over a few persistent
// connections. A busy machine cannot keep up, so requests may queue.
func (m *mesh) shopLoad(cluster, protocol string, args ...string) (*testbed.LoadResult, error) {
	args = append([]string{"--url", m.shop, "--protocol", protocol}, args...)
	if !slices.Contains(args, "--timeout") {
		args = append(args, "--timeout", mayTake.String())
	}
	return m.loadIn(m.Context(), cluster, args)
}

func (m *mesh) loadIn(ctx context.Context, cluster string, args []string) (*testbed.LoadResult, error) {
	var out, errOut bytes.Buffer
	argv := append([]string{"clustermesh", "testbed", "load", "-o", "json"}, args...)
	if _, err := m.bed.Exec(ctx, testbed.Target{Cluster: cluster, Pod: "client"}, argv, testbed.Stdio{Out: &out, Err: &errOut}); err != nil {
		return nil, err
	}
	r := new(testbed.LoadResult)
	if err := json.Unmarshal(out.Bytes(), r); err != nil {
		return nil, fmt.Errorf("%w in %q, %q", err, out.String(), errOut.String())
	}
	return r, nil
}

// brief omits fields that can have thousands of entries.
func brief(r *testbed.LoadResult) string {
	if r == nil {
		return "no result"
	}
	return fmt.Sprintf("%d requests, %d failed %v, by %v, the slowest answer after %.0f ms", r.Requests, r.Failed, r.Errors, r.Servers, r.Latency.Max)
}

// wantShare checks that part's share of all is within a tolerance, in percentage
// points.
func (m *mesh) wantShare(what string, got, all int, want, points float64) {
	m.Helper()
	if share := 100 * float64(got) / float64(all); math.Abs(share-want) > points {
		m.Errorf("%s got %.1f %% of %d, want %.1f", what, share, all, want)
	}
}

// under runs fn under 500 requests per second of each protocol, over persistent
// connections. None may fail.
func (m *mesh) under(fn func()) {
	m.Helper()
	var tasks sync.WaitGroup
	stop := make(chan struct{})
	results := map[string]*testbed.LoadResult{}
	var mu sync.Mutex
	for _, protocol := range []string{"http1", "grpc"} {
		tasks.Go(func() {
			for {
				r, err := m.shopLoad("east", protocol, "--rate", "500", "--duration", "3s")
				mu.Lock()
				if err != nil {
					m.Errorf("%s: %v", protocol, err)
				} else {
					results[protocol] = plus(results[protocol], r)
				}
				mu.Unlock()
				select {
				case <-stop:
					return
				default:
				}
			}
		})
	}
	fn()
	close(stop)
	tasks.Wait()
	for protocol, r := range results {
		if r.Failed > 0 || r.Requests == 0 {
			m.Errorf("%s: %d of %d requests failed: %v", protocol, r.Failed, r.Requests, r.Errors)
		}
		m.Logf("%s: %d requests, %v", protocol, r.Requests, r.By)
	}
}

// grpcFrom returns a connection to shop from a cluster's client pod.
func (m *mesh) grpcFrom(cluster string) *grpc.ClientConn {
	m.Helper()
	address := strings.TrimSuffix(strings.TrimPrefix(m.shop, "http://"), "/") + ":80"
	client, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry(),
		grpc.WithContextDialer(func(ctx context.Context, address string) (conn net.Conn, err error) {
			nsErr := host.InNS(m.bed.Internals().PodNS(cluster, "client"), func() error {
				conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
				return err
			})
			return conn, nsErr
		}))
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { client.Close() })
	return client
}

// measureShares makes 10,000 calls on one gRPC connection. It repeats them if the proxy has
// avoided a node meanwhile: on a busy machine, userspace WireGuard can stall for long enough,
// and the shares are then meant to differ.
func (m *mesh) measureShares(t *testing.T) (r *testbed.LoadResult) {
	t.Helper()
	stalls := func() int {
		log, err := os.ReadFile(m.bed.Internals().Path("east", "node1", "state", "proxy", "proxy.log"))
		if err != nil {
			t.Fatal(err)
		}
		return bytes.Count(log, []byte("does not answer"))
	}

	for range 10 {
		before := stalls()
		var err error
		r, err = m.shopLoad("east", "grpc", "--requests", "10000", "--rate", "3000")
		if err != nil || r.Failed > 0 {
			t.Fatalf("%v, %s", err, brief(r))
		}
		if stalls() == before {
			break
		}
	}
	return r
}

// TestL7 tests lb-l7 end to end.
func TestL7(t *testing.T) {
	testenv.Default(t)
	testenv.Measures(t)
	m := l7Mesh(t)
	ctx := t.Context()

	t.Run("one connection of gRPC is spread evenly", func(t *testing.T) {
		r := m.measureShares(t)
		if len(r.Servers) != 6 {
			t.Fatal(brief(r))
		}
		for server, n := range r.Servers {
			m.wantShare(server, n, r.Requests, 100.0/6, 5.0/6)
		}
	})
	t.Run("and by the clusters' weights", func(t *testing.T) {
		m.apply(l7Shop(`, causeway.io/clusters: "east=90,west=10"`))
		r := m.measureShares(t)
		m.wantShare("east", r.By["east"], r.Requests, 90, 0.5)
		m.wantShare("west", r.By["west"], r.Requests, 10, 0.5)
		m.apply(l7Shop(""))
	})
	t.Run("bidirectional streams, and each by a backend of its own", func(t *testing.T) {
		m.apply(l7Shop(""))
		servers := map[string]bool{}
		client := m.grpcFrom("east")
		for range 12 {
			stream, err := client.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, testbed.GRPCBidi)
			if err != nil {
				t.Fatal(err)
			}
			for i := range 50 {
				said := wrapperspb.String(fmt.Sprint(i))
				heard := new(wrapperspb.StringValue)
				if err := errors.Join(stream.SendMsg(said), stream.RecvMsg(heard)); err != nil || heard.Value != said.Value {
					t.Fatalf("message %d came back as %q, %v", i, heard.Value, err)
				}
			}
			header, err := stream.Header()
			if err != nil || stream.CloseSend() != nil {
				t.Fatal(err)
			}
			if err := stream.RecvMsg(new(wrapperspb.StringValue)); err != io.EOF {
				t.Errorf("the stream's end: %v", err)
			}
			servers[strings.Join(header.Get(testbed.ServedByHeader), "")] = true
		}
		if len(servers) != 6 {
			t.Errorf("12 streams of one connection were served by %v", servers)
		}
	})
	t.Run("clients of another version of HTTP than the backends'", func(t *testing.T) {
		for _, tc := range []struct{ appProtocol, spoken, client string }{{"kubernetes.io/h2c", "h2c", "http1"}, {"causeway.io/http1", "http1", "http2"}} {
			m.apply(strings.Replace(l7Shop(""), "port: 80,", "port: 80, appProtocol: "+tc.appProtocol+",", 1))
			m.eventually("the proxy's route to "+tc.appProtocol, func() string {
				if out, err := m.cli("l7", "list", "-o", "json"); err != nil || !strings.Contains(out, `"`+tc.spoken+`"`) {
					return fmt.Sprintf("%v: %s", err, out)
				}
				return ""
			})
			if r, err := m.shopLoad("east", tc.client, "--requests", "600", "--rate", "1000"); err != nil || r.Failed > 0 || len(r.Servers) != 6 {
				t.Errorf("%s by %s: %v, %s", tc.appProtocol, tc.client, err, brief(r))
			}
		}
		m.apply(l7Shop(""))
	})
	t.Run("a silent pod is avoided until it answers", func(t *testing.T) {
		// No failure detector sees this, and only a probe through the datapath can end it.
		testenv.Tools(t, "nft")
		const pod = "west/pod:shop-more"
		served := func(want int) func() string {
			return func() string {
				r, err := m.loadIn(ctx, "east", []string{"--url", m.shop, "--protocol", "grpc", "--requests", "60", "--timeout", "2s"})
				if err != nil || r.Failed > 0 || len(r.Servers) != want {
					return fmt.Sprintf("%v, %s", err, brief(r))
				}
				return ""
			}
		}

		m.command(pod, "nft", "add table inet mute; add chain inet mute in { type filter hook input priority 0; policy drop; }")
		m.eventually("calls to the other five", served(5))
		m.command(pod, "nft", "delete table inet mute")
		m.eventually("calls to all six", served(6))
	})
	t.Run("all backends are replaced one by one", func(t *testing.T) {
		m.under(func() {
			for _, c := range []string{"east", "west"} {
				for _, was := range []struct{ pod, node string }{{"shop-node1", "node1"}, {"shop-node2", "node2"}, {"shop-more", "node2"}} {
					m.server(c, was.node, was.pod+"-new")
					if _, err := m.bed.DeletePod(ctx, c, was.pod, testbed.DefaultGrace); err != nil {
						t.Fatal(err)
					}
				}
			}
		})
	})
	t.Run("the proxy is killed", func(t *testing.T) {
		if err := m.bed.Kill(ctx, testbed.Victim{Kind: "proxy", Cluster: "east", Node: "node1"}); err != nil {
			t.Fatal(err)
		}
		r, err := m.shopLoad("east", "http1", "--requests", "1", "--rate", "1")
		if err != nil || r.Failed > 0 {
			t.Fatalf("%v, %s", err, brief(r))
		}
		promiseWithin(t, "an answer of the next proxy after one was killed", time.Duration(r.Latency.Max*float64(time.Millisecond)), time.Second)
	})
	t.Run("the proxy is upgraded", func(t *testing.T) {
		m.under(func() {
			if out, err := m.cli("l7", "upgrade"); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	})
	t.Run("a node dies", func(t *testing.T) {
		var r *testbed.LoadResult
		var err error
		var tasks sync.WaitGroup
		tasks.Go(func() { r, err = m.shopLoad("east", "http1", "--rate", "300", "--duration", "5s") })
		m.eventually("requests", func() string {
			if out, err := m.cli("l7", "stats", "-o", "json"); err != nil || !strings.Contains(out, `"requests"`) {
				return fmt.Sprint(err, out)
			}
			return ""
		})
		if err := m.bed.Kill(ctx, testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"}); err != nil {
			t.Fatal(err)
		}
		tasks.Wait()
		if err != nil || r.Failed > 0 {
			t.Errorf("%v, %s", err, brief(r))
		}
	})
}
