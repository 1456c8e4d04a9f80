// These tests cover both directions of translation between HTTP versions, through the
// engines. Only an HTTP/1 client needs the bridge.
package bridge_test

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/routed"
	"causeway/lb/l7/state"
)

// testTimeout limits the wait for an expected event.
const testTimeout = 20 * time.Second

var web = lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}

// proxy is the engine at an address.
type proxy struct {
	*testing.T
	table   *balance.Table
	env     *exchange.Env
	address string
	drain   chan struct{}
	onEnd   func()

	mu       sync.Mutex
	dials    int
	identity uint32 // of clients that connect from now on
	ended    chan exchange.Record
}

func (p *proxy) Begin(*balance.Port, exchange.Protocol) {}

func (p *proxy) End(r *exchange.Record) {
	kept := *r // Its slices are valid only during the call.
	kept.Method = slices.Clone(r.Method)
	kept.Path = nil
	kept.Host = nil
	kept.TraceParent = nil
	p.ended <- kept
	p.onEnd()
}

// record returns the record of the next finished request.
func (p *proxy) record() exchange.Record {
	p.Helper()
	select {
	case r := <-p.ended:
		return r
	case <-time.After(testTimeout):
		p.Fatal("no request has ended")
		panic("")
	}
}

type setup struct {
	options lb.L7Options
	limits  exchange.Limits
	onEnd   func()                  // runs on the goroutine that finishes a request
	wrap    func(net.Conn) net.Conn // optional, for backend connections
}

// start starts a proxy whose backends speak app.
func start(t *testing.T, app lb.AppProtocol, change func(*setup), backends ...string) *proxy {
	t.Helper()
	s := setup{lb.DefaultL7Options(), exchange.DefaultLimits(), func() {}, nil}
	if change != nil {
		change(&s)
	}
	p := &proxy{T: t, table: balance.NewTable(), drain: make(chan struct{}), ended: make(chan exchange.Record, 1000)}
	p.onEnd = s.onEnd
	updates := []state.Update{{Reset: true}, {Route: &lb.Route{Port: web, Number: 80, App: app, Options: s.options}}}
	for _, b := range backends {
		a := netip.MustParseAddrPort(b)
		updates = append(updates, state.Update{Target: &lb.Target{
			Port: web, Address: a.Addr(), Number: a.Port(), Cluster: "east",
		}})
	}
	p.table.Apply(append(updates, state.Update{Synced: true}))
	// Removing the backends stops the goroutines of their pools.
	t.Cleanup(func() { p.table.Apply([]state.Update{{Reset: true}, {Synced: true}}) })
	p.env = &exchange.Env{
		Dial: func(ctx context.Context, e *balance.Endpoint, _ state.Client) (net.Conn, error) {
			p.mu.Lock()
			p.dials++
			p.mu.Unlock()
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", e.Address().String())
			if err == nil && s.wrap != nil {
				conn = s.wrap(conn)
			}
			return conn, err
		},
		Observer: p, Limits: s.limits, Draining: p.drain, Log: slog.New(slog.DiscardHandler),
	}
	l := listen(t)
	p.address = l.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	t.Cleanup(func() { cancel(); l.Close(); serving.Wait() })
	serving.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			p.mu.Lock()
			pod := state.Client{Identity: p.identity}
			p.mu.Unlock()
			serving.Go(func() {
				client := &exchange.Client{Conn: conn, Port: p.table.Ports()[0], Pod: pod,
					Frontend: netip.MustParseAddrPort(p.address),
					Address:  netip.MustParseAddrPort(conn.RemoteAddr().String())}
				serveClient(ctx, p.env, client)
			})
		}
	})
	return p
}

// serveClient runs the engine that a client's first bytes select, until the connection ends.
func serveClient(ctx context.Context, env *exchange.Env, client *exchange.Client) {
	const method = "PRI " // of the HTTP/2 preface
	client.Read = awaitBytes(ctx, client.Conn, len(method))
	http2 := string(client.Read) == method

	for routed.Serve(ctx, env, client, http2) { // It is idle.
		if !http2 { // That engine does not wait by itself.
			client.Read = awaitBytes(ctx, client.Conn, 1)
		}
	}
}

// awaitBytes returns fewer than n bytes after an error, which the engine then meets too.
func awaitBytes(ctx context.Context, conn net.Conn, n int) []byte {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	read := make([]byte, n)
	n, _ = io.ReadFull(conn, read)
	return read[:n]
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// onlyProtocol returns protocols with only one HTTP version.
func onlyProtocol(http2 bool) *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(!http2)
	p.SetUnencryptedHTTP2(http2)
	return p
}

// serve starts a backend that speaks only one HTTP version.
func serve(t *testing.T, http2 bool, h http.HandlerFunc) string {
	t.Helper()
	l := listen(t)
	s := &http.Server{Handler: h, Protocols: onlyProtocol(http2), DisableGeneralOptionsHandler: true}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

// client returns a client of one HTTP version.
func (p *proxy) client(http2 bool) *http.Client {
	t := &http.Transport{Protocols: onlyProtocol(http2), DisableCompression: true, ExpectContinueTimeout: testTimeout}
	p.Cleanup(t.CloseIdleConnections)
	return &http.Client{Transport: t, Timeout: testTimeout}
}

func (p *proxy) do(c *http.Client, method, path string, body io.Reader, fields ...string) (*http.Response, string) {
	p.Helper()
	r, err := http.NewRequest(method, "http://"+p.address+path, body)
	if err != nil {
		p.Fatal(err)
	}
	for pair := range slices.Chunk(fields, 2) {
		r.Header.Add(pair[0], pair[1])
	}
	resp, err := c.Do(r)
	if err != nil {
		p.Fatal(err)
	}
	defer resp.Body.Close()
	all, err := io.ReadAll(resp.Body)
	if err != nil {
		p.Fatal(err)
	}
	return resp, string(all)
}

// sendRaw sends raw lines, and returns the connection to read from.
func (p *proxy) sendRaw(lines ...string) (*net.TCPConn, *bufio.Reader) {
	p.Helper()
	c, err := net.Dial("tcp", p.address)
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := io.WriteString(c, strings.Join(lines, "\r\n")); err != nil {
		p.Fatal(err)
	}
	return c.(*net.TCPConn), bufio.NewReader(c)
}

// pairs lists the combinations of a client of one HTTP version and a backend of
// the other.
var pairs = []struct {
	name   string
	client bool // speaks HTTP/2
	app    lb.AppProtocol
}{
	{"HTTP1ToHTTP2", false, lb.AppHTTP2},
	{"HTTP2ToHTTP1", true, lb.AppHTTP1},
}

// inBoth runs a test for each pair, with the client's protocol; the backend's is the other.
func inBoth(t *testing.T, test func(t *testing.T, http2 bool, app lb.AppProtocol)) {
	for _, p := range pairs {
		t.Run(p.name, func(t *testing.T) { test(t, p.client, p.app) })
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
