package e2e

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// edgeHost is the name that a test's Gateway serves.
const edgeHost = "shop.example.com"

// edge is a mesh whose cluster east serves Gateways on its nodes' addresses. Its
// clients are on the machine of east's etcd, which is not a node.
type edge struct {
	*mesh
	roots *x509.CertPool
	keys  []string // a line of each private key
}

func newEdge(m *mesh) *edge { return &edge{mesh: m, roots: x509.NewCertPool()} }

func (e *edge) must(err error) {
	e.Helper()
	if err != nil {
		e.Fatal(err)
	}
}

// ask calls the agent of east/node1.
func (e *edge) ask(call func(*api.Client) error) {
	e.Helper()
	client := e.bed.Client("east", "node1")
	defer client.Close()
	e.must(call(client))
}

func (e *edge) applyObjects(manifests string) {
	e.Helper()
	e.ask(func(c *api.Client) error {
		_, err := c.ApplyGatewayObjects(e.Context(), []byte(manifests), "default")
		return err
	})
}

// declare applies a Service with TCP and UDP port 80 in east.
func (e *edge) declare(name, app, annotations string) (clusterIP string) {
	e.Helper()
	e.ask(func(c *api.Client) error {
		manifest := strings.NewReplacer("name: shop", "name: "+name, "app: shop", "app: "+app, `service.cilium.io/global: "true"`, annotations).Replace(shop)
		results, err := c.ApplyServices(e.Context(), []byte(manifest))
		if err == nil {
			clusterIP = results[0].ClusterIPs[0]
		}
		return err
	})
	return clusterIP
}

// listenIn starts an idle pod on east/node2, and calls listen in its namespace.
func (e *edge) listenIn(app string, listen func() (io.Closer, error)) {
	e.Helper()
	e.pod(testbed.PodSpec{Cluster: "east", Node: "node2", Name: app, Labels: map[string]string{"app": app}, Command: []string{"sleep", "infinity"}})
	e.must(host.InNS(e.bed.Internals().PodNS("east", app), func() error {
		socket, err := listen()
		if err == nil {
			e.Cleanup(func() { socket.Close() })
		}
		return err
	}))
}

// secret returns a manifest with a new certificate for edgeHost, which clients
// trust.
func (e *edge) secret(serial int64) string {
	e.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	e.must(err)
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), DNSNames: []string{edgeHost}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	e.must(err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	e.must(err)
	chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	e.roots.AppendCertsFromPEM(chain)
	e.keys = append(e.keys, strings.Split(string(keyPEM), "\n")[2])
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: tls}, type: kubernetes.io/tls, stringData: {tls.crt: %q, tls.key: %q}}\n", chain, keyPEM)
}

// dial connects to a port of east/node1 from outside the cluster.
func (e *edge) dial(ctx context.Context, network, port string) (net.Conn, error) {
	state, err := e.bed.State()
	if err != nil {
		return nil, err
	}
	return e.bed.Internals().DialIn(ctx, e.bed.Internals().KVStoreNS("east"), network, net.JoinHostPort(state.Clusters[0].Nodes[0].Address.String(), port))
}

// client returns an HTTPS client of the Gateway.
func (e *edge) client(http2, keepAlive bool) *http.Client {
	transport := &http.Transport{
		DialContext:     func(ctx context.Context, _, _ string) (net.Conn, error) { return e.dial(ctx, "tcp", "443") },
		TLSClientConfig: &tls.Config{RootCAs: e.roots}, ForceAttemptHTTP2: http2, DisableKeepAlives: !keepAlive,
	}
	e.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: mayTake}
}

// edgeGet returns a response with the status 200, whose body is consumed.
func edgeGet(client *http.Client) (*http.Response, error) {
	response, err := client.Get("https://" + edgeHost + "/")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %.200s", response.Status, body)
	}
	return response, err
}

// await waits for a response on a new connection that satisfies ok.
func (e *edge) await(what string, ok func(*http.Response) bool) {
	e.Helper()
	client := e.client(false, false)
	e.eventually(what, func() string {
		if response, err := edgeGet(client); err != nil || !ok(response) {
			return fmt.Sprintf("got %+v, %v", response, err)
		}
		return ""
	})
}

// edgeTraffic is the outcome of requests.
type edgeTraffic struct {
	mu       sync.Mutex
	requests int
	failures map[string]int
	clusters map[string]int
	// lastFailed is when the last request that failed was sent.
	lastFailed time.Time
}

func (r *edgeTraffic) note(sent time.Time, response *http.Response, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests++
	if err == nil {
		cluster, _, _ := strings.Cut(response.Header.Get(testbed.ServedByHeader), "/")
		r.clusters[cluster]++
		return
	}
	r.failures[err.Error()]++
	if sent.After(r.lastFailed) {
		r.lastFailed = sent
	}
}

// traffic sends 100 requests/s during fn and for another second: a third each
// over HTTP/1.1, HTTP/2 and new connections.
func (e *edge) traffic(what string, fn func()) *edgeTraffic {
	e.Helper()
	clients := []*http.Client{e.client(false, true), e.client(true, true), e.client(false, false)}
	r := &edgeTraffic{failures: map[string]int{}, clusters: map[string]int{}}
	var requests sync.WaitGroup
	done := make(chan struct{})
	requests.Go(func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for i, left := 0, 100; left > 0; i++ {
			select {
			case <-done:
				left--
			default:
			}
			<-tick.C
			requests.Go(func() {
				sent := time.Now()
				response, err := edgeGet(clients[i%len(clients)])
				r.note(sent, response, err)
			})
		}
	})
	func() {
		defer requests.Wait()
		defer close(done)
		fn()
	}()
	e.Logf("%s: %d requests, served by %v, failed: %v", what, r.requests, r.clusters, r.failures)
	return r
}

// lossless fails the test if a request fails during fn.
func (e *edge) lossless(what string, fn func()) {
	e.Helper()
	if r := e.traffic(what, fn); len(r.failures) > 0 {
		e.Errorf("%s: requests failed: %v", what, r.failures)
	}
}
