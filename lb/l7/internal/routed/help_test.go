package routed

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
	"causeway/lb/l7/state"
)

// testTimeout limits the wait for an expected event.
const testTimeout = 30 * time.Second

// hop is the protocol of a client or backend connection.
type hop struct{ http2, tls bool }

func (h hop) String() string {
	return map[hop]string{
		{false, false}: "http1", {false, true}: "http1+tls", {true, false}: "h2c", {true, true}: "h2",
	}[h]
}

func (h hop) protocols() *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(!h.http2)
	p.SetHTTP2(h.http2 && h.tls)
	p.SetUnencryptedHTTP2(h.http2 && !h.tls)
	return p
}

// config is the TLS configuration of both sides of the hop.
func (h hop) config() *tls.Config {
	cfg := certified().Clone()
	cfg.NextProtos = []string{"http/1.1"}
	if h.http2 {
		cfg.NextProtos = []string{"h2"}
	}
	return cfg
}

var certified = sync.OnceValue(func() *tls.Config {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{DNSNames: []string{"shop.test"}, NotAfter: time.Now().Add(time.Hour)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	roots := x509.NewCertPool()
	roots.AddCert(must(x509.ParseCertificate(der)))
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		RootCAs:      roots, ServerName: "shop.test", CurvePreferences: []tls.CurveID{tls.X25519},
	}
})

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// pair is a client's hop and a backend's.
type pair struct{ client, backend hop }

// forPairs runs test for the pairs that only accepts, or for all if only is
// nil. They run in parallel, because they mostly wait.
func forPairs(t *testing.T, only func(pair) bool, test func(*rig)) {
	t.Parallel()
	hops := []hop{{false, false}, {false, true}, {true, false}, {true, true}}
	var all sync.WaitGroup
	for _, client := range hops {
		for _, backend := range hops {
			if p := (pair{client, backend}); only == nil || only(p) {
				all.Go(func() { t.Run(fmt.Sprint(client, " to ", backend), func(t *testing.T) { test(newRig(t, p)) }) })
			}
		}
	}
	all.Wait()
}

var web = lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}

// rig is a client, the engines and backends. Set its fields before the first
// request, and guard and env under mu.
type rig struct {
	*testing.T
	pair
	mu         sync.Mutex
	guard      balance.Guard
	backendTLS *tls.Config
	env        *exchange.Env
	http       *http.Transport
	address    string

	table   *balance.Table
	port    *balance.Port
	drain   chan struct{}
	router  atomic.Pointer[func(exchange.Message, *exchange.Plan)]
	records chan exchange.Record

	accepted, dialed, parked, open atomic.Int32 // open counts unfinished records
}

func newRig(t *testing.T, p pair) *rig {
	r := &rig{
		T: t, pair: p, table: balance.NewTable(), drain: make(chan struct{}), records: make(chan exchange.Record, 1000),
	}
	r.table.Apply([]state.Update{{Route: &lb.Route{Port: web, Number: 80, Options: lb.DefaultL7Options()}}})
	r.port, _ = r.table.Port(web)
	if p.backend.tls {
		r.backendTLS = p.backend.config()
	}
	r.plan(func(*exchange.Plan) {})
	r.env = &exchange.Env{
		Dial: r.dial, Observer: r, Limits: exchange.GatewayLimits(), Draining: r.drain,
		Log: slog.New(slog.DiscardHandler),
	}
	r.http = &http.Transport{
		Protocols: p.client.protocols(), TLSClientConfig: p.client.config(), DisableCompression: true,
		ExpectContinueTimeout: time.Hour,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("tcp", r.address)
		},
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	r.address = l.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			r.accepted.Add(1)
			serving.Go(func() { r.serve(ctx, conn.(*net.TCPConn)) })
		}
	})
	t.Cleanup(func() {
		r.http.CloseIdleConnections()
		cancel()
		l.Close()
		serving.Wait()
		r.eventually("every request has a record", func() bool { return r.open.Load() == 0 })
	})
	return r
}

func (r *rig) dial(ctx context.Context, e *balance.Endpoint, _ state.Client) (net.Conn, error) {
	r.dialed.Add(1)
	return new(net.Dialer).DialContext(ctx, "tcp", e.Address().String())
}

// serve treats a connection as the proxy does: it resumes an idle one only when
// its socket is readable.
func (r *rig) serve(ctx context.Context, tcp *net.TCPConn) {
	r.mu.Lock()
	client := &exchange.Client{
		Conn: tcp, Port: r.port, Router: r, Guard: r.guard, Address: netip.MustParseAddrPort(tcp.RemoteAddr().String()),
	}
	r.mu.Unlock()
	defer func() { client.Conn.Close() }()

	// A proxy that drains leaves new connections to its successor.
	env := r.env
	if wait.IsClosed(r.drain) {
		env = &exchange.Env{Dial: env.Dial, Observer: r, Limits: env.Limits, Log: env.Log}
	}

	if r.client.tls {
		secure := transport.Server(tcp, nil, r.client.config())
		client.Conn = secure
		if secure.HandshakeContext(ctx) != nil {
			return
		}
	}
	for Serve(ctx, env, client, r.client.http2) {
		r.parked.Add(1)
		since := time.Now()
		stop := context.AfterFunc(ctx, func() { tcp.Close() })
		err := must(tcp.SyscallConn()).Read(func(fd uintptr) bool {
			n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			return n != 0
		})
		client.Busy = time.Since(since) < exchange.Pause
		stop()
		if err != nil {
			if client.Idle != nil {
				client.Idle.End()
			}
			return
		}
	}
}

func (r *rig) Begin(*balance.Port, exchange.Protocol) { r.open.Add(1) }
func (r *rig) End(record *exchange.Record) {
	r.open.Add(-1)
	r.records <- *record
}

// Route sends a request to the backends, unless the test's function changes that.
func (r *rig) Route(m exchange.Message, p *exchange.Plan) {
	p.Port = r.port
	p.App = lb.AppHTTP1
	p.TLS = r.backendTLS
	if r.backend.http2 {
		p.App = lb.AppHTTP2
	}
	(*r.router.Load())(m, p)
}

func (r *rig) route(f func(exchange.Message, *exchange.Plan)) { r.router.Store(&f) }

func (r *rig) plan(f func(*exchange.Plan)) {
	r.route(func(_ exchange.Message, p *exchange.Plan) { f(p) })
}

func (r *rig) limit(l exchange.RouteLimits) { r.plan(func(p *exchange.Plan) { p.Limits = &l }) }

// addBackend starts a backend of the rig's port.
func (r *rig) addBackend(handler http.HandlerFunc) *http.Server {
	return r.addServer(web, r.backend, r.backend.config(), handler)
}

func (r *rig) addServer(port lb.PortKey, h hop, cfg *tls.Config, handler http.HandlerFunc) *http.Server {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	r.addTarget(port, l.Addr().String())
	if h.tls {
		l = tls.NewListener(l, cfg)
	}
	server := &http.Server{Handler: handler, Protocols: h.protocols(), ErrorLog: log.New(io.Discard, "", 0)}
	go server.Serve(l)
	r.Cleanup(func() { server.Close() })
	return server
}

func (r *rig) addTarget(port lb.PortKey, address string) {
	a := netip.MustParseAddrPort(address)
	key := lb.TargetKey{Port: port, Address: a.Addr(), Number: a.Port()}
	r.table.Apply([]state.Update{{Target: &lb.Target{TargetKey: key, Cluster: "east"}}})
	r.Cleanup(func() { r.table.Apply([]state.Update{{TargetGone: &key}}) })
}

// request makes a request with headers given as names and values.
func (r *rig) request(method, path string, body io.Reader, headers ...string) *http.Request {
	scheme := "http"
	if r.client.tls {
		scheme = "https"
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	r.Cleanup(cancel)
	request := must(http.NewRequestWithContext(ctx, method, scheme+"://shop.test"+path, body))
	for header := range slices.Chunk(headers, 2) {
		request.Header.Add(header[0], header[1])
	}
	return request
}

// response has its body read.
type response struct {
	*http.Response
	text string
}

func (r response) String() string { return fmt.Sprint(r.StatusCode, " ", r.text) }

func (r *rig) start(request *http.Request) *http.Response {
	r.Helper()
	got, err := r.http.RoundTrip(request)
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { got.Body.Close() })
	return got
}

func (r *rig) do(request *http.Request) response {
	r.Helper()
	got := r.start(request)
	body, err := io.ReadAll(got.Body)
	if err != nil {
		r.Fatalf("after status %d and %d bytes: %v", got.StatusCode, len(body), err)
	}
	return response{got, string(body)}
}

func (r *rig) get(path string, headers ...string) response {
	r.Helper()
	return r.do(r.request("GET", path, nil, headers...))
}

// connect opens a client connection for a test that writes its own bytes.
func (r *rig) connect() net.Conn {
	conn := must(net.Dial("tcp", r.address))
	r.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testTimeout))
	if r.client.tls {
		return tls.Client(conn, r.client.config())
	}
	return conn
}

// equal compares got's default format with want.
func (r *rig) equal(what string, got any, want string) {
	r.Helper()
	if text := fmt.Sprint(got); text != want {
		r.Errorf("%s: got %.300q, want %.300q", what, text, want)
	}
}

func (r *rig) eventually(what string, holds func() bool) {
	r.Helper()
	r.eventuallyEvery(5*time.Millisecond, what, holds)
}

func (r *rig) eventuallyEvery(interval time.Duration, what string, holds func() bool) {
	r.Helper()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for end := time.Now().Add(testTimeout); !holds(); <-tick.C {
		if time.Now().After(end) {
			r.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (r *rig) record() exchange.Record { return testenv.Receive(r, "a record", r.records) }

// echo responds with the request's body once that is complete.
func echo(w http.ResponseWriter, r *http.Request) {
	if body, err := io.ReadAll(r.Body); err == nil {
		w.Write(body)
	}
}

func respondWith(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) }
}

// unsized hides a body's length, so that it is sent in chunks.
func unsized(r io.Reader) io.Reader { return struct{ io.Reader }{r} }
