package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing"
	"causeway/observe/api"
	"causeway/testbed"
)

const httpsGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: causeway
  listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}]
`

// versionedRoute sends requests to a backend and marks responses with a number.
func versionedRoute(number int, backend string) string {
	return fmt.Sprintf(`apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  rules:
  - matches: [{path: {value: /socket}}]
    backendRefs: [{name: socket, port: 80}]
  - filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: Version, value: "%d"}]}}]
    backendRefs: [{name: %s, port: 80}]
`, number, backend)
}

// route applies versionedRoute, and waits until it is in effect.
func (e *edge) route(number int, backend string) {
	e.Helper()
	e.applyObjects(versionedRoute(number, backend))
	e.await("the route is in effect", func(r *http.Response) bool { return r.Header.Get("Version") == strconv.Itoa(number) })
}

func (e *edge) gatewayPID() (pid int) {
	e.Helper()
	e.ask(func(c *api.Client) error {
		status, err := c.Status(e.Context())
		if err == nil {
			pid = status.L7.GatewayPID
		}
		return err
	})
	return pid
}

// webSocket opens one through the Gateway, and returns a check that it is open.
func (e *edge) webSocket() (check func(when string)) {
	e.Helper()
	conn, err := e.dial(e.Context(), "tcp", "443")
	e.must(err)
	e.Cleanup(func() { conn.Close() })
	config, err := websocket.NewConfig("wss://"+edgeHost+"/socket", "https://"+edgeHost)
	e.must(err)
	socket, err := websocket.NewClient(config, tls.Client(conn, &tls.Config{RootCAs: e.roots, ServerName: edgeHost}))
	e.must(err)
	return func(when string) {
		e.Helper()
		if err := echo(socket, 100, mayTake); err != nil {
			e.Errorf("the WebSocket %s: %v", when, err)
		}
	}
}

// TestGatewayKeepsServing sends requests through changes and outages. The
// clusters have overlapping CIDRs.
func TestGatewayKeepsServing(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Measures(t)
	t.Parallel()
	e := newEdge(newMeshOf(t, testbed.Options{SameRanges: true}))
	e.declare("shop", "shop", `service.cilium.io/global: "true", causeway.io/failover: "west,east"`)
	e.declare("local", "shop", "")
	e.declare("socket", "socket", "")
	e.listenIn("socket", func() (io.Closer, error) {
		listener, err := net.Listen("tcp", ":8080")
		if err == nil {
			go http.Serve(listener, websocket.Handler(func(c *websocket.Conn) {
				// The test-bed may be gone before the proxy's FIN arrives.
				defer context.AfterFunc(t.Context(), func() { c.Close() })()
				io.Copy(c, c)
			}))
		}
		return listener, err
	})
	first := e.secret(1)
	renewed := e.secret(2)
	e.applyObjects(httpsGateway + "---\n" + first)
	e.route(0, "shop")
	e.wantUnprivileged()
	socketIsOpen := e.webSocket()

	e.lossless("200 route changes", func() {
		for i := range 200 {
			e.route(i+1, []string{"local", "shop"}[i%2])
		}
	})
	e.lossless("a certificate renewal", func() {
		e.applyObjects(renewed)
		e.await("the certificate is renewed", func(r *http.Response) bool { return r.TLS.PeerCertificates[0].SerialNumber.Int64() == 2 })
	})
	before := e.gatewayPID()
	e.lossless("a proxy upgrade", func() { e.command("east/node1", "clustermesh", "l7", "upgrade") })
	if now := e.gatewayPID(); now == before || now == 0 {
		t.Errorf("process %d serves after the upgrade, and %d did before", now, before)
	}
	socketIsOpen("after the upgrade")
	e.wantObservable()
	e.outages()
	e.killBackendCluster()
}

// outages stops the agent and etcd, and kills the proxy.
func (e *edge) outages() {
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	e.lossless("etcd is down", func() { e.must(e.bed.Kill(e.Context(), etcd)) })
	killed := e.gatewayPID()
	e.must(syscall.Kill(killed, syscall.SIGKILL))
	e.await("the proxy is restarted without etcd", func(*http.Response) bool { return true })
	e.eventually("the agent reports the new proxy", func() string {
		if pid := e.gatewayPID(); pid == 0 || pid == killed {
			return fmt.Sprint("it reports process ", pid)
		}
		return ""
	})
	serving := e.gatewayPID()
	socketIsOpen := e.webSocket()
	e.lossless("the agent is down too", func() { e.must(e.bed.Kill(e.Context(), agent)) })
	e.lossless("the agent restarts without etcd", func() { e.must(e.bed.Start(e.Context(), agent)) })
	e.lossless("etcd returns", func() {
		e.must(e.bed.Start(e.Context(), etcd))
		e.waitPrinted("east/node1", "HTTPRoute", "gateway", "list", "-o", "json")
		e.route(201, "shop")
	})
	if now := e.gatewayPID(); now != serving {
		e.Errorf("process %d serves after the outages, want %d", now, serving)
	}
	socketIsOpen("after the outages")
}

func (e *edge) killBackendCluster() {
	servedBy := func(cluster string) func(*http.Response) bool {
		return func(r *http.Response) bool { return strings.HasPrefix(r.Header.Get(testbed.ServedByHeader), cluster) }
	}
	if r := e.traffic("with failover from west to east", func() {}); r.clusters["west"] != r.requests {
		e.Errorf("the failover order is ignored: %v", r.clusters)
	}
	killed := time.Now()
	var took time.Duration
	r := e.traffic("west is killed", func() {
		e.must(e.bed.Kill(e.Context(), testbed.Victim{Kind: "cluster", Cluster: "west"}))
		e.eventually("requests go to east", func() string {
			client := e.client(false, false)
			client.Timeout = 250 * time.Millisecond // It is tried again.
			for range 10 {
				if r, err := edgeGet(client); err != nil || !servedBy("east")(r) {
					return fmt.Sprintf("got %+v, %v", r, err)
				}
			}
			return ""
		})
		took = time.Since(killed)
	})
	promiseWithin(e.T, "a gateway's requests succeed after their cluster is killed", max(took, r.lastFailed.Sub(killed)), 5*time.Second)
	e.lossless("after the failover", func() {})
}

func (e *edge) wantUnprivileged() {
	e.Helper()
	var pid int
	e.eventually("the agent reports the proxy", func() string {
		pid = e.gatewayPID()
		if pid == 0 {
			return "it has no process"
		}
		return ""
	})
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	e.must(err)
	ids := strings.Repeat(fmt.Sprint("\t", routing.ProxyUID), 4) + "\n"
	for _, want := range []string{"Uid:" + ids, "Gid:" + ids, "CapPrm:\t0000000000000000", "CapEff:\t0000000000000000", "NoNewPrivs:\t1"} {
		if !strings.Contains(string(status), want) {
			e.Errorf("the gateway proxy lacks %q:\n%s", want, status)
		}
	}
}

// wantObservable checks that the proxy's log and metrics are exposed, and that
// its private keys are not.
func (e *edge) wantObservable() {
	e.Helper()
	var bundle bytes.Buffer
	e.ask(func(c *api.Client) error { return c.Bundle(e.Context(), &bundle) })
	files := untar(e.T, &bundle)
	if _, ok := files["gateway-log.txt"]; !ok {
		e.Error("the bundle has no gateway-log.txt")
	}
	for _, command := range [][]string{{"metrics"}, {"l7", "list", "-o", "json"}, {"gateway", "list", "-o", "json"}} {
		files[command[0]] = []byte(e.command("east/node1", slices.Concat([]string{"clustermesh"}, command)...))
	}
	if !bytes.Contains(files["metrics"], []byte("\ncauseway_gateway_requests_total{")) {
		e.Error("the agent's metrics lack the gateway's")
	}
	// A bundle's logs are redacted, so look at the originals too.
	for _, path := range []string{e.bed.AgentLog("east", "node1"), e.bed.Internals().Path("east", "node1", "state", "gateway", "proxy.log")} {
		var err error
		files[path], err = os.ReadFile(path)
		e.must(err)
	}
	for name, data := range files {
		if slices.ContainsFunc(e.keys, func(key string) bool { return bytes.Contains(data, []byte(key)) }) {
			e.Errorf("%s has a private key", name)
		}
	}
}
