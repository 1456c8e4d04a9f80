package l7

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/blackhole"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// twoClusters is a proxy with one backend in east, and some nodes in west that can die.
// No failure detector runs, and no dial times out.
type twoClusters struct {
	*running
	t      *testing.T
	client *http.Transport
	west   []*blackhole.Listener

	mu       sync.Mutex
	executed map[string]int // by request body
	peers    []string       // of the connections that have carried a request, unlike probes
	sent     atomic.Int32
}

const westNodes = 8

// eachProxyPath runs a test for each pair of protocols, for TCP, and for the gateway.
func eachProxyPath(t *testing.T, test func(*testing.T, *twoClusters)) {
	patient := func(c *Config) { c.Limits.ConnectTimeout = time.Hour }
	run := func(t *testing.T, app lb.AppProtocol, gateway, http2 bool) {
		t.Parallel()
		m := &twoClusters{t: t, executed: map[string]int{}}
		var at string
		if gateway {
			e := newEdge(t, patient, plain)
			web := routing.Backend{Service: webKey.Service, Port: webKey.Port, Weight: 1}
			e.feed.apply([]state.Update{{Route: &lb.Route{Port: webKey, Options: lb.DefaultL7Options()}}})
			e.route("HTTPRoute", "web", under("/", web))
			m.running = e.running
			at = e.address
		} else {
			m.running, at = serveWith(t, defaultEngines, app, patient)
		}

		m.client = clientOf(t, at, http2, nil)
		m.client.DisableKeepAlives = app == lb.AppTCP
		m.addBackend("east", "n2")
		for i := range westNodes {
			m.west = append(m.west, m.addBackend("west", fmt.Sprint("n", i)))
		}
		test(t, m)
	}

	for _, app := range []lb.AppProtocol{lb.AppHTTP1, lb.AppHTTP2} {
		t.Run("to "+string(app), func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) { run(t, app, false, http2) })
		})
	}
	t.Run("TCP", func(t *testing.T) { run(t, lb.AppTCP, false, false) })
	t.Run("gateway", func(t *testing.T) {
		bothVersions(t, func(t *testing.T, http2 bool) { run(t, lb.AppHTTP1, true, http2) })
	})
}

func (m *twoClusters) addBackend(cluster, node string) *blackhole.Listener {
	l := blackhole.Listen(m.t)
	s := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		m.mu.Lock()
		m.executed[string(body)]++
		if !slices.Contains(m.peers, r.RemoteAddr) {
			m.peers = append(m.peers, r.RemoteAddr)
		}
		m.mu.Unlock()
		io.WriteString(w, cluster)
	})}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	go s.Serve(l)
	m.t.Cleanup(func() { s.Close() })

	key := lb.TargetKey{Port: webKey, Address: l.AddrPort().Addr(), Number: l.AddrPort().Port()}
	m.feed.apply([]state.Update{{Target: &lb.Target{TargetKey: key, Cluster: cluster, Node: node}}})
	return l
}

// post sends a request that must not be repeated. The channel gets the cluster that has
// served it, or else the error.
func (m *twoClusters) post() <-chan string {
	result := make(chan string, 1)
	body := strings.NewReader(fmt.Sprint(m.sent.Add(1)))
	go func() {
		ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
		defer cancel()
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://shop/", body)
		response, err := m.client.RoundTrip(request)
		if err != nil {
			result <- err.Error()
			return
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		result <- string(text)
	}()
	return result
}

func (m *twoClusters) port() *balance.Port {
	port, _ := m.table.Port(webKey)
	return port
}

func (m *twoClusters) westIsSilent() bool {
	identity := m.table.Client(netip.MustParseAddr("127.0.0.1")).Identity
	return !slices.ContainsFunc(m.port().Endpoints(), func(e *balance.Endpoint) bool {
		return e.Target().Cluster == "west" && !balance.Path{Endpoint: e, Identity: identity}.Silent()
	})
}

func (m *twoClusters) eachInWest(do func(*blackhole.Listener)) {
	for _, l := range m.west {
		do(l)
	}
}

// warm opens a connection to every backend.
func (m *twoClusters) warm() {
	for range 2 * (westNodes + 1) {
		if got := <-m.post(); got != "east" && got != "west" {
			m.t.Fatal(got)
		}
	}
}

// postUntilSilent sends one request at a time, until the proxy avoids west. It returns
// the last one.
func (m *twoClusters) postUntilSilent() <-chan string {
	last := m.post()
	testenv.Eventually(m.t, "one request has shown that west is silent", func() bool {
		if m.westIsSilent() {
			return true
		}
		if len(last) > 0 {
			want(m.t, "the cluster before the silence", <-last, "east")
			last = m.post()
		}
		return false
	})
	return last
}

func (m *twoClusters) wantEachOnce() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for body, count := range m.executed {
		want(m.t, "executions of request "+body, count, 1)
	}
}

func TestDeadClusterCostsOneRequest(t *testing.T) {
	eachProxyPath(t, func(t *testing.T, m *twoClusters) {
		m.warm()
		m.eachInWest((*blackhole.Listener).Cut)
		lost := m.postUntilSilent()
		for range 3 * westNodes {
			want(t, "the cluster during the silence", <-m.post(), "east")
		}
		for _, e := range m.port().Endpoints() {
			if e.Target().Cluster == "west" && !e.Health().Failing {
				t.Errorf("the status hides that %s is silent", e.Address())
			}
		}

		m.eachInWest((*blackhole.Listener).Restore)
		testenv.Eventually(t, "west serves again", func() bool { return <-m.post() == "west" })
		if got := <-lost; got != "west" && got != "east" {
			t.Errorf("the request that met the silence: %s", got)
		}
		m.wantEachOnce()
	})
}

func TestUnansweredDialMovesOn(t *testing.T) {
	eachProxyPath(t, func(t *testing.T, m *twoClusters) {
		m.eachInWest((*blackhole.Listener).Cut)
		var results []<-chan string
		for range 3 * westNodes {
			results = append(results, m.post())
		}
		for _, result := range results {
			want(t, "the cluster", <-result, "east")
		}
		m.wantEachOnce()
	})
}

// The request has nowhere else to go, so it gets the whole connect timeout.
func TestStrictOrderWaitsForItsSilentCluster(t *testing.T) {
	eachProxyPath(t, func(t *testing.T, m *twoClusters) {
		route := *m.port().Route()
		route.Options.Failover = []string{"west", "east"}
		route.Options.StrictFailover = true
		m.feed.apply([]state.Update{{Route: &route}})

		m.eachInWest((*blackhole.Listener).Cut)
		result := m.post()
		testenv.Eventually(t, "the request has given up a dial, and tries again", func() bool {
			var attempts uint64
			for _, e := range m.port().Endpoints() {
				requests, _ := e.Counts()
				attempts += requests
			}
			return attempts >= 2
		})
		m.eachInWest((*blackhole.Listener).Restore)
		want(t, "the cluster", <-result, "west")
	})
}

func TestStuckHTTP2ConnectionIsReplaced(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		t.Parallel()
		m := &twoClusters{t: t, executed: map[string]int{}}
		var at string
		m.running, at = serveWith(t, defaultEngines, lb.AppHTTP2, func(c *Config) { c.Limits.UpstreamSilence = 0 })
		m.client = clientOf(t, at, http2, nil)
		l := m.addBackend("west", "n1")
		want(t, "the first response", <-m.post(), "west")

		l.CutConns()
		var results []<-chan string
		testenv.Eventually(t, "a request gets a new connection", func() bool {
			results = append(results, m.post())
			return slices.ContainsFunc(results, func(r <-chan string) bool { return len(r) > 0 && <-r == "west" })
		})

		m.mu.Lock()
		defer m.mu.Unlock()
		want(t, "connections", len(m.peers), 2)
	})
}

// A probe that a policy took for another client's would prove nothing.
func TestProbeComesFromTheNodesAddress(t *testing.T) {
	p, err := newProxy(Config{Limits: exchange.DefaultLimits()})
	if err != nil {
		t.Fatal(err)
	}
	defer p.observer.Close()
	p.table.Apply(updates(addr(t, "10.0.0.1:80"), lb.AppTCP, addr(t, "127.0.0.1:1")))
	testenv.Root(t) // to set the priority
	self := state.Self{Sources: []netip.Addr{netip.MustParseAddr("127.0.0.9")}, Priority: 0xcb000000}
	p.table.Apply([]state.Update{{Self: &self}})

	fd, err := p.dialer.openProbe(balance.Path{Endpoint: p.table.Ports()[0].Endpoints()[0], Identity: 0x10102})
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	source, _ := unix.Getsockname(fd)
	priority, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY)
	want(t, "the source", source.(*unix.SockaddrInet4).Addr, [4]byte{127, 0, 0, 9})
	want(t, "the priority", uint32(priority), 0xcb010102^identity.Checked)
}
