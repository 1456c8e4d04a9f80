package l7

import (
	"bufio"
	"bytes"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
)

const request = "GET / HTTP/1.1\r\nHost: shop\r\n\r\n"

// web responds to each request of a connection with 200.
func web(c *net.TCPConn) {
	r := bufio.NewReader(c)
	for {
		if _, err := http.ReadRequest(r); err != nil {
			return
		}
		io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
	}
}

// roundTrip sends a request, and reports whether the connection stays open.
func roundTrip(t *testing.T, c *net.TCPConn) (status int, stays bool) {
	t.Helper()
	if _, err := io.WriteString(c, request); err != nil {
		t.Fatal(err)
	}
	a, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	io.Copy(io.Discard, a.Body)
	return a.StatusCode, !a.Close
}

// idleCount returns the number of idle connections.
func (r *running) idleCount() int {
	r.conns.idle.mu.Lock()
	defer r.conns.idle.mu.Unlock()
	return len(r.conns.idle.conns)
}

// web2 serves HTTP/2, and responds to each request with 200.
func web2(t *testing.T) netip.AddrPort {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return netip.MustParseAddrPort(s.Listener.Addr().String())
}

// request2 returns an HTTP/2 client's preface and first request, with gRPC's
// headers.
func request2() string {
	var out, fields bytes.Buffer
	out.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&out, nil)
	f.WriteSettings()
	e := hpack.NewEncoder(&fields)
	for _, x := range []hpack.HeaderField{{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "http"},
		{Name: ":path", Value: "/shop.Orders/List"},
		{Name: ":authority", Value: "shop.web.svc.cluster.local"}, {Name: "content-type", Value: "text/plain"},
		{Name: "user-agent", Value: "grpc-go/1.83.0"}, {Name: "te", Value: "trailers"}} {
		e.WriteField(x)
	}
	f.WriteHeaders(http2.HeadersFrameParam{
		StreamID: 1, BlockFragment: fields.Bytes(), EndStream: true, EndHeaders: true,
	})
	return out.String()
}

// An idle client costs the proxy a few hundred bytes, whether or not it has
// sent a request. An HTTP/2 client also costs its decoder state.
func TestIdleConnectionsAreCheap(t *testing.T) {
	const clients = 2000
	for _, tc := range []struct {
		name, request string
		backend       netip.AddrPort
		most          int64 // bytes each
	}{
		{"0 requests", "", backend(t, web), 3 << 10},
		{"1 request", request, backend(t, web), 3 << 10},
		{"1 request of HTTP/2", request2(), web2(t), 6 << 10},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p, at := serveWith(t, defaultEngines, lb.AppHTTP, nil, tc.backend)
			<-p.acceptor.started
			to := addr(t, at)
			buffer := make([]byte, 1024)
			sockets := make([]int, 0, clients+1)
			defer func() {
				for _, fd := range sockets {
					unix.Close(fd)
				}
			}()
			connect := func() {
				// Raw sockets keep the clients' memory out of the measurement.
				fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
				if err != nil {
					t.Fatal(err)
				}
				sockets = append(sockets, fd)
				if err := unix.Connect(fd,
					&unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}); err != nil {
					t.Fatal(err)
				}
				if tc.request == "" {
					return
				}
				if _, err := unix.Write(fd, []byte(tc.request)); err != nil {
					t.Fatal(err)
				}
				if n, err := unix.Read(fd, buffer); n <= 0 {
					t.Fatalf("no answer: %v", err)
				}
			}
			connect() // Exclude one-time allocations.
			testenv.Eventually(t, "the first connection is idle", func() bool { return p.idleCount() == 1 })
			before := memory()
			for i := range clients {
				connect()
				if i%100 == 0 {
					memory() // This varies the pooled buffers.
				}
			}
			testenv.Eventually(t, "all clients are idle", func() bool { return p.idleCount() == clients+1 })
			each := (memory() - before) / clients
			t.Logf("%d bytes for each idle connection", each)
			if each > tc.most {
				t.Errorf("an idle connection costs %d bytes, more than %d", each, tc.most)
			}
		})
	}
}

func memory() int64 {
	runtime.GC()
	runtime.GC() // The first collection does not empty sync.Pools.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapInuse + m.StackInuse)
}

// Idle connections resume on input after any delay, and end when the client closes.
func TestIdleConnections(t *testing.T) {
	p, at := serveWith(t, defaultEngines, lb.AppHTTP, nil, backend(t, web))
	c := dial(t, at)
	testenv.Eventually(t, "a client that says nothing is idle", func() bool { return p.idleCount() == 1 })
	for range 3 {
		for range 3 { // From the second request on, a goroutine waits.
			if status, stays := roundTrip(t, c); status != 200 || !stays {
				t.Fatalf("%d, stays %v", status, stays)
			}
		}
		testenv.Eventually(t, "the client is idle", func() bool { return p.idleCount() == 1 })
	}
	c.Close()
	testenv.Eventually(t, "its connection has ended", func() bool { return p.conns.count.Load() == 0 })
}

// Translated connections go idle like other HTTP/1 ones.
func TestTranslatedConnectionsRest(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.Proto)
	}))
	server.Config.Protocols = onlyProtocol(true)
	server.Config.Protocols.SetHTTP1(true)
	server.Start()
	defer server.Close()
	p, at := serveWith(t, defaultEngines, lb.AppHTTP2, nil, addr(t, server.Listener.Addr().String()))
	c := dial(t, at)
	for range 3 {
		for range 3 {
			if status, stays := roundTrip(t, c); status != 200 || !stays {
				t.Fatalf("%d, stays %v", status, stays)
			}
		}
		testenv.Eventually(t, "the client is idle", func() bool { return p.idleCount() == 1 })
	}
	// The connection outlives a change of appProtocol.
	route := *p.table.Ports()[0].Route()
	route.App = lb.AppHTTP
	p.table.Apply([]state.Update{{Route: &route}})
	if status, stays := roundTrip(t, c); status != 200 || !stays {
		t.Errorf("by HTTP/1: %d, stays %v", status, stays)
	}
	c.Close()
	testenv.Eventually(t, "its connection has ended", func() bool { return p.conns.count.Load() == 0 })
}

// Idle connections are closed at the timeout, whether or not they have sent a
// request.
func TestIdleTimeout(t *testing.T) {
	p, at := serveWith(t, defaultEngines, lb.AppHTTP, func(c *Config) { c.Limits.IdleTimeout = 3 * exchange.Pause },
		backend(t, web))
	began := time.Now()
	first := dial(t, at)
	second := dial(t, at)
	roundTrip(t, second)
	for _, c := range []*net.TCPConn{first, second} {
		if n, err := c.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("%d bytes and %v instead of the end", n, err)
		}
	}
	if took := time.Since(began); took < 3*exchange.Pause {
		t.Errorf("closed after %v", took)
	}
	testenv.Eventually(t, "both have ended", func() bool { return p.conns.count.Load() == 0 })
}

// Idle connections stay open until their next response, so that no request is
// lost, or until the proxy stops.
func TestIdleConnectionsWhenDraining(t *testing.T) {
	var faults strings.Builder
	log := slog.New(slog.NewTextHandler(&faults, &slog.HandlerOptions{Level: slog.LevelWarn}))
	p, at := serveWith(t, defaultEngines, lb.AppHTTP, func(c *Config) {
		c.StopTime = time.Hour
		c.Log = log
	},
		backend(t, web))
	first := dial(t, at)
	second := dial(t, at)
	roundTrip(t, first)
	roundTrip(t, second)
	testenv.Eventually(t, "both are idle", func() bool { return p.idleCount() == 2 })
	p.stop()
	<-p.drain.started
	if status, stays := roundTrip(t, first); status != 200 || stays {
		t.Errorf("%d, stays %v", status, stays)
	}
	first.Close()
	testenv.Eventually(t, "one is left", func() bool { return p.conns.count.Load() == 1 })
	p.abort()
	if err := <-p.done; err != nil {
		t.Error(err)
	}
	if _, err := second.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("%v instead of the end", err)
	}
	if faults.Len() > 0 {
		t.Errorf("it complains: %s", &faults)
	}
}

// Idle HTTP/2 connections resume on input, and end when the proxy drains, even
// if the client does not respond.
func TestIdleConnectionsOfHTTP2(t *testing.T) {
	p, at := serveWith(t, defaultEngines, lb.AppHTTP, func(c *Config) { c.StopTime = time.Hour }, web2(t))
	dead := dial(t, at)
	if _, err := io.WriteString(dead, request2()); err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	for range 3 {
		for range 3 {
			response, err := (&http.Client{Transport: transport}).Get("http://" + at)
			if err != nil {
				t.Fatal(err)
			}
			response.Body.Close()
			if response.StatusCode != 200 || response.Header.Get("Date") == "" {
				t.Errorf("%s, %v", response.Status, response.Header)
			}
		}
		testenv.Eventually(t, "both clients are idle", func() bool { return p.idleCount() == 2 })
	}
	if n := p.conns.count.Load(); n != 2 {
		t.Errorf("%d connections", n)
	}
	p.stop()
	testenv.Eventually(t, "both have ended", func() bool { return p.conns.count.Load() == 0 })
	if err := <-p.done; err != nil {
		t.Error(err)
	}
}
