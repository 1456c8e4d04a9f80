package e2e

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// brokenBed has a client and four backends in east, and one backend in west. They stay
// ready whatever they do to requests.
type brokenBed struct {
	*mesh
	client   *testbed.PodStatus
	backends []*testbed.PodStatus
	ports    int
}

func newBrokenBed(t *testing.T) *brokenBed {
	b := &brokenBed{mesh: &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 2, Encryption: identity.EncryptOff})}}
	b.client = b.idlePod("east", "node1", "client", "client")
	for i, cluster := range []string{"east", "east", "east", "east", "west"} {
		b.backends = append(b.backends, b.idlePod(cluster, fmt.Sprint("node", 1+i%2), fmt.Sprint("db", i), "db"))
	}
	return b
}

func (b *brokenBed) idlePod(cluster, node, name, app string) *testbed.PodStatus {
	return b.pod(testbed.PodSpec{
		Cluster: cluster, Node: node, Name: name, Labels: map[string]string{"app": app}, Command: []string{"sleep", "infinity"},
	})
}

// The faults of a brokenApp.
const (
	fails       = "fails"
	unavailable = "is unavailable"
	hangs       = "hangs"
	// These two come after the response's headers.
	failsLate = "fails late"
	hangsLate = "hangs late"
	// overloaded has one worker per pod, and streams for a second.
	overloaded = "is overloaded"
	// These come after the first data. Only the first has a Content-Length.
	stalls        = "stalls in a sized body"
	stallsChunked = "stalls in a chunked body"
	breaksLate    = "breaks after 11 s"
	// isQuiet is no fault: most calls get no event, and so no headers.
	isQuiet = "is quiet"
)

const lateBreak = 11 * time.Second

// brokenApp is a server on one port of all backends.
type brokenApp struct {
	protocol string // http, h2c, sse or grpc
	// fault applies to the pods in faulty, while broken is set.
	fault, faulty string
	work          time.Duration
	// eventEvery is which of the quiet calls get an event, or 0 for none.
	eventEvery int32
	// queues makes west work on one request at a time, even if its client has left.
	queues bool
	broken atomic.Bool
	// calls counts the quiet calls, and inWest all that have reached west.
	calls, inWest atomic.Int32
	// hanging counts the requests that it has left waiting.
	hanging atomic.Int32
	port    int
}

func (a *brokenApp) faultIn(cluster string) string {
	if cluster == a.faulty && a.broken.Load() {
		return a.fault
	}
	return ""
}

func (a *brokenApp) hang(ctx context.Context) {
	a.hanging.Add(1)
	<-ctx.Done()
}

// awaitEvent reports whether a quiet call has got one.
func (a *brokenApp) awaitEvent(ctx context.Context) bool {
	if a.eventEvery > 0 && a.calls.Add(1)%a.eventEvery == 0 {
		return wait.Sleep(ctx, time.Second)
	}
	a.hang(ctx)
	return false
}

// count records that a request has reached a cluster.
func (a *brokenApp) count(cluster string) {
	if cluster == "west" {
		a.inWest.Add(1)
	}
}

// failInBody sends half of a body, and never the rest.
func (a *brokenApp) failInBody(w http.ResponseWriter, r *http.Request, fault string) {
	if fault != stallsChunked {
		w.Header().Set("Content-Length", "4000")
	}
	w.Write(make([]byte, 2000))
	http.NewResponseController(w).Flush()

	if fault == breaksLate {
		wait.Sleep(r.Context(), lateBreak)
	} else {
		a.hang(r.Context())
	}
	panic(http.ErrAbortHandler)
}

func (b *brokenBed) serve(a *brokenApp) {
	b.ports++
	a.port = 9000 + b.ports
	for _, pod := range b.backends {
		var l net.Listener
		b.inject(host.InNS(b.netnsOf(pod), func() (err error) {
			l, err = net.Listen("tcp", fmt.Sprint(":", a.port))
			return err
		}))

		if a.protocol == "grpc" {
			server := grpc.NewServer(grpc.UnknownServiceHandler(a.grpcHandler(pod.Cluster)))
			go server.Serve(l)
			b.Cleanup(server.Stop)
		} else {
			server := &http.Server{Handler: a.httpHandler(pod.Cluster), Protocols: new(http.Protocols)}
			server.Protocols.SetHTTP1(true)
			server.Protocols.SetUnencryptedHTTP2(true)
			go server.Serve(l)
			b.Cleanup(func() { server.Close() })
		}
	}
}

func (a *brokenApp) httpHandler(cluster string) http.HandlerFunc {
	worker := make(chan struct{}, 1)
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		a.count(cluster)
		fault := a.faultIn(cluster)
		switch fault {
		case stalls, stallsChunked, breaksLate:
			a.failInBody(w, r, fault)
		case isQuiet:
			if !a.awaitEvent(r.Context()) {
				return
			}
		case fails:
			w.WriteHeader(http.StatusInternalServerError)
			return
		case unavailable:
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		case hangs:
			a.hang(r.Context())
			return
		}

		flush := func() {}
		if a.protocol == "sse" {
			w.Header().Set("Content-Type", "text/event-stream")
			flush = func() { http.NewResponseController(w).Flush() }
			flush()
		}
		switch fault {
		case hangsLate:
			a.hang(r.Context())
			return
		case overloaded:
			select {
			case worker <- struct{}{}:
				defer func() { <-worker }()
			case <-r.Context().Done():
				return
			}
		}

		if a.queues && cluster == "west" {
			worker <- struct{}{}
			wait.Sleep(context.WithoutCancel(r.Context()), a.work)
			<-worker
		} else {
			wait.Sleep(r.Context(), a.work)
		}
		io.WriteString(w, cluster)
		flush()
		if a.fault == overloaded {
			wait.Sleep(r.Context(), time.Second)
		}
	}
}

func (a *brokenApp) grpcHandler(cluster string) grpc.StreamHandler {
	return func(_ any, stream grpc.ServerStream) error {
		if err := stream.RecvMsg(new(wrapperspb.StringValue)); err != nil {
			return err
		}

		a.count(cluster)
		switch a.faultIn(cluster) {
		case isQuiet:
			if !a.awaitEvent(stream.Context()) {
				return stream.Context().Err()
			}
		case failsLate:
			stream.SendHeader(metadata.Pairs("began", "true"))
			fallthrough
		case fails:
			return status.Error(codes.Internal, "the database is gone")
		case hangs:
			a.hang(stream.Context())
			return stream.Context().Err()
		}
		wait.Sleep(stream.Context(), a.work)
		return stream.SendMsg(wrapperspb.String(cluster))
	}
}

// behindCauseway declares an L7 Service for an application, and returns its address.
func (b *brokenBed) behindCauseway(a *brokenApp, annotations ...string) string {
	name := fmt.Sprint("app", a.port)
	annotations = append(slices.Clip(annotations), "service.cilium.io/lb-l7: enabled")
	at := b.declarePorts(name, fmt.Sprintf("{port: 80, targetPort: %d}", a.port), annotations...)[0]
	b.waitPrinted("east/node1", "east 4, west 1", "service", "list", name)
	b.waitPrinted("east/node1", name, "l7", "stats")
	return at.String()
}

// behindHAProxy runs HAProxy in the client's pod, with west as its backup.
func (b *brokenBed) behindHAProxy(a *brokenApp) string {
	protocol := map[string]string{"grpc": "proto h2"}[a.protocol]
	config := fmt.Sprintf(`global
 nbthread 1
 maxconn 1000
listen all
 mode http
 bind 127.0.0.1:%d %s
 balance roundrobin
 option redispatch
 timeout connect 5s
 timeout client 1m
 timeout server 1m
 default-server check observe layer7 error-limit 3 on-error mark-down %[2]s
`, a.port, protocol)
	for i, pod := range b.backends {
		config += fmt.Sprintf(" server s%d %s:%d %s\n", i, pod.Address, a.port, backupIn(pod))
	}
	return b.sidecar(a, config, "haproxy", "-q", "-db", "-f")
}

// behindNginx does the same with nginx, which does not repeat a POST either.
func (b *brokenBed) behindNginx(a *brokenApp) string {
	servers := ""
	for _, pod := range b.backends {
		servers += fmt.Sprintf("server %s:%d max_fails=3 %s; ", pod.Address, a.port, backupIn(pod))
	}
	const conditions = "_next_upstream error timeout http_500 http_503;"
	listen := ""
	location := `proxy_pass http://all; proxy_http_version 1.1; proxy_buffering off; proxy` + conditions
	if a.protocol == "grpc" {
		listen = "http2"
		location = "grpc_pass grpc://all; grpc" + conditions
	}
	return b.sidecar(a, fmt.Sprintf(`daemon off; master_process off; pid DIR/pid; error_log stderr emerg;
events { worker_connections 1000; }
http {
  access_log off;
  keepalive_requests 100000;
  upstream all { %s keepalive 32; }
  server { listen 127.0.0.1:%d %s; location / { %s } }
}`, servers, a.port, listen, location), "nginx", "-e", "/dev/null", "-c")
}

func backupIn(pod *testbed.PodStatus) string { return map[string]string{"west": "backup"}[pod.Cluster] }

func (b *brokenBed) sidecar(a *brokenApp, config string, argv ...string) string {
	b.runBeside(b.client, config, argv...)
	return fmt.Sprint("127.0.0.1:", a.port)
}

// runBeside runs a program in one of east's pods. Its last argument is a file with config.
func (m *mesh) runBeside(pod *testbed.PodStatus, config string, argv ...string) {
	dir := m.TempDir()
	file := filepath.Join(dir, "config")
	m.inject(os.WriteFile(file, []byte(strings.ReplaceAll(config, "DIR", dir)), 0o600))
	at, err := testbed.ParseTarget("east/pod:" + pod.Name)
	m.inject(err)

	var running sync.WaitGroup
	running.Go(func() { m.bed.Exec(m.Context(), at, append(slices.Clip(argv), file), testbed.Stdio{Err: os.Stderr}) })
	m.Cleanup(running.Wait)
}

// An appCall makes a request that is not idempotent, and returns the cluster that has
// served it.
type appCall func(ctx context.Context) (cluster string, err error)

type appDialer func(ctx context.Context, address string) (net.Conn, error)

// An operation in a call's context replaces the usual path or gRPC method.
type operationKey struct{}

func operationOf(ctx context.Context, usual string) string {
	operation, _ := ctx.Value(operationKey{}).(string)
	return cmp.Or(operation, usual)
}

// caller returns the calls of a pod, once they work.
func (b *brokenBed) caller(pod *testbed.PodStatus, protocol, address string) appCall {
	netns := b.netnsOf(pod)
	dial := func(ctx context.Context, _ string) (conn net.Conn, err error) {
		err = host.InNS(netns, func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
			return err
		})
		return conn, err
	}

	connect := func(dial appDialer) appCall { return b.httpCaller(dial, protocol == "h2c") }
	if protocol == "grpc" {
		connect = b.grpcCaller
	}
	b.eventually(address, func() string {
		if _, err := connect(dial)(b.Context()); err != nil {
			return err.Error()
		}
		return ""
	})
	return connect(dial) // The connections above may predate the proxy.
}

func (b *brokenBed) httpCaller(dial appDialer, http2 bool) appCall {
	transport := &http.Transport{MaxIdleConnsPerHost: 100, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, address) }
	b.Cleanup(transport.CloseIdleConnections)

	return func(ctx context.Context) (string, error) {
		url := "http://app" + operationOf(ctx, "/orders")
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader("order"))
		response, err := transport.RoundTrip(request)
		if err != nil {
			return "", err
		}
		defer response.Body.Close()

		body, err := io.ReadAll(response.Body)
		if err == nil && (response.StatusCode != http.StatusOK || len(body) == 0) {
			err = fmt.Errorf("%s with %d bytes", response.Status, len(body))
		}
		return string(body), err
	}
}

func (b *brokenBed) grpcCaller(dial appDialer) appCall {
	channel, err := grpc.NewClient("passthrough:///app", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(dial), grpc.WithDisableRetry())
	b.inject(err)
	b.Cleanup(func() { channel.Close() })

	return func(ctx context.Context) (string, error) {
		reply := new(wrapperspb.StringValue)
		err := channel.Invoke(ctx, operationOf(ctx, "/shop.Orders/Place"), wrapperspb.String("order"), reply)
		return reply.Value, err
	}
}

// steadily makes calls at a fixed interval until ctx ends, whether or not earlier ones
// have returned.
func steadily(ctx context.Context, call appCall, interval, timeout time.Duration) (results offered) {
	var calls sync.WaitGroup
	began := time.Now()
	for at := time.Duration(0); wait.Sleep(ctx, at-time.Since(began)) && ctx.Err() == nil; at += interval {
		r := &offeredRequest{at: at}
		results = append(results, r)
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
			defer cancel()
			cluster, err := call(ctx)
			r.ok = err == nil
			r.local = err == nil && cluster == "east"
		})
	}
	calls.Wait()
	return results
}
