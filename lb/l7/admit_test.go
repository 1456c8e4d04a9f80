package l7

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

func with200Sockets(c *Config) { c.Limits.Connections = 100 }

// dialAs connects from 127.0.0.n. It returns nil if the connection is reset at once.
func dialAs(t *testing.T, n byte, to string) *net.TCPConn {
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IP{127, 0, 0, n}}}).Dial("tcp", to)
	if err != nil {
		return nil
	}
	c.SetDeadline(time.Now().Add(time.Minute))
	t.Cleanup(func() { c.Close() })
	return c.(*net.TCPConn)
}

// isServed reports whether text gets a byte in response, and not a reset.
func isServed(t *testing.T, c *net.TCPConn, text string) bool {
	t.Helper()
	if c == nil {
		return false
	}
	io.WriteString(c, text)
	_, err := c.Read(make([]byte, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("a connection hangs")
	}
	return err == nil
}

func TestLeakDisplacesOnlyItsOwnIdleConnections(t *testing.T) {
	p, at := serveWith(t, defaultEngines, lb.AppHTTP1, with200Sockets, backend(t, web))
	quiet := dialAs(t, 2, at)
	roundTrip(t, quiet)
	var leaked []*net.TCPConn
	for i := range 400 {
		if i%100 == 0 {
			testenv.Eventually(t, "all are idle", func() bool { return p.idleCount() == int(p.conns.count.Load()) })
		}
		leaked = append(leaked, dialAs(t, 3, at))
		roundTrip(t, leaked[i])
	}
	for _, c := range []*net.TCPConn{quiet, dialAs(t, 4, at), leaked[399]} {
		if status, _ := roundTrip(t, c); status != http.StatusOK {
			t.Errorf("%s got status %d", c.LocalAddr(), status)
		}
	}
	if isServed(t, leaked[0], request) {
		t.Error("the oldest leaked connection is still open")
	}
	if u := p.admin.status().Sockets; u.Heaviest.String() != "127.0.0.3" || u.Lost < 240 || u.Used > 170 {
		t.Errorf("the usage is %+v", u)
	}
}

func TestGatewaySharesFollowThePROXYHeader(t *testing.T) {
	e := newEdge(t, with200Sockets, routing.Listener{Name: "db", Protocol: routing.TCP})
	e.configure(func(g *routing.Gateway) { g.ProxyProtocol = true })
	e.route(routing.KindTCPRoute, "db", routing.Rule{Backends: []routing.Backend{e.service("db", backend(t, echo))}})
	var open []*net.TCPConn
	connect := func(subnet, host int) bool {
		c := dialAs(t, 1, e.address)
		served := isServed(t, c, fmt.Sprintf("PROXY TCP6 2001:db8:%d::%d 2001:db8::1 4000 443\r\nx", subnet, host))
		if served {
			open = append(open, c)
		}
		return served
	}
	for host := range 150 {
		connect(1, host)
	}
	if len(open) != 80 || !connect(2, 1) {
		t.Errorf("a /64 got %d connections; want 80, and room for another", len(open))
	}
	for _, c := range open {
		if !isServed(t, c, "x") {
			t.Fatal("an open connection was lost")
		}
		c.Close()
	}
	testenv.Eventually(t, "all sockets are free", func() bool { return e.admin.status().Sockets.Used == 0 })
}

// One HTTP/2 connection can cause thousands of connections to HTTP/1 backends.
func TestBackendConnectionsCountForTheirClient(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	_, at := serveWith(t, defaultEngines, lb.AppHTTP1, func(c *Config) { c.Limits.Connections = 40 },
		serverFor(t, lb.AppHTTP1, func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				<-release
			}
		}))
	conn, err := clientOf(t, at, true, nil).NewClientConn(t.Context(), "http", at)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	results := make(chan string, 100)
	for range cap(results) {
		go func() {
			r, _ := http.NewRequest(http.MethodGet, "http://shop/slow", nil)
			if response, err := conn.RoundTrip(r); err == nil {
				body, _ := io.ReadAll(response.Body)
				results <- response.Status + string(body)
			}
		}()
	}
	testenv.Eventually(t, "the excess is rejected", func() bool { return len(results) >= 25 })
	if got := <-results; !strings.HasPrefix(got, "503") || !strings.Contains(got, "overflow") {
		t.Errorf("got %q", got)
	}
	if status, _ := roundTrip(t, dialAs(t, 2, at)); status != http.StatusOK {
		t.Errorf("another client got status %d", status)
	}
}

func TestUnfinishedHeadersDoNotExhaustMemory(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	heap() // It empties the pools of earlier tests.
	limit := heap() + 32<<20
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(limit))
	p, at := serveWith(t, defaultEngines, lb.AppHTTP1,
		func(c *Config) {
			c.Limits.HeaderTimeout = 0
			c.Limits.Connections = 600
		}, backend(t, web))
	begin := "GET / HTTP/1.1\r\nHost: shop\r\nX: " + strings.Repeat("x", 90<<10)
	light := dialAs(t, 2, at)
	io.WriteString(light, begin)
	for range 600 {
		if c := dialAs(t, 3, at); c != nil {
			io.WriteString(c, begin)
		}
	}
	testenv.Eventually(t, "the heap is back within its limit", func() bool {
		return heap() < limit && p.admin.status().Sockets.Lost > 0
	})
	if !isServed(t, light, "\r\n\r\n") {
		t.Error("another client's request was lost")
	}
}

// The figures are those of docs/use/sizing.md.
func TestBudget(t *testing.T) {
	cfg := &Config{Limits: exchange.DefaultLimits()}
	if b := newBudget(cfg, 20_000, 0); b.sockets/1000 != 13 || b.sockets+b.queries+2*b.pipes != 20_000-reservedFiles {
		t.Errorf("with 20,000 files: %+v", b)
	}
	if b := newBudget(cfg, 1<<20, (1<<30)*3/5); b.sockets/1000 != 26 || b.queries/100 != 98 || b.http2Memory>>20 != 307 {
		t.Errorf("with 1 GiB: %+v", b)
	}
}
