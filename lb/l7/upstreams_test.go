package l7

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// placeBackends puts all backends on the node west/db.
func (r *running) placeBackends() {
	<-r.acceptor.started
	for _, port := range r.table.Ports() {
		for _, e := range port.Endpoints() {
			target := *e.Target()
			target.Cluster = "west"
			target.Node = "db"
			r.feed.apply([]state.Update{{Target: &target}})
		}
	}
}

// outage reports a dead node of west, and returns the number of connections
// that were reset. If silence is 0, the proxy considers the backends dead.
func (r *running) outage(t *testing.T, node string, lasted, silence time.Duration) int {
	t.Helper()
	request, _ := json.Marshal([]state.Outage{{Cluster: "west", Node: node, Lasted: lasted, Silence: silence}})
	response := httptest.NewRecorder()
	r.admin.handler().ServeHTTP(response,
		httptest.NewRequest(http.MethodPost, state.ResetPath, bytes.NewReader(request)))
	var counts []int
	if err := json.Unmarshal(response.Body.Bytes(), &counts); err != nil || len(counts) != 1 {
		t.Fatalf("the proxy responded with %d: %s", response.Code, response.Body)
	}
	return counts[0]
}

func wantEcho(t *testing.T, c net.Conn) {
	t.Helper()
	fmt.Fprint(c, "ping")
	if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
		t.Fatalf("no echo: %v", err)
	}
}

func wantReset(t *testing.T, c io.Reader) {
	t.Helper()
	if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client got %v, want a reset", err)
	}
}

func TestOutageResetsRelayedConnections(t *testing.T) {
	p, at := serve(t, lb.AppTCP, nil, backend(t, echo))
	p.placeBackends()
	client := dial(t, at)
	wantEcho(t, client)
	port := p.table.Ports()[0]
	setTimeout := func(d time.Duration) {
		route := *port.Route()
		route.Options.DeadTimeout = d
		p.feed.apply([]state.Update{{Route: &route}})
	}

	want(t, "resets for another node", p.outage(t, "other", time.Hour, 0), 0)
	want(t, "resets before the timeout", p.outage(t, "db", lb.DefaultDeadTimeout-1, 0), 0)
	want(t, "resets of a backend that responds", p.outage(t, "db", time.Hour, time.Hour), 0)
	setTimeout(0)
	want(t, "resets without a timeout", p.outage(t, "db", time.Hour, 0), 0)
	wantEcho(t, client)

	setTimeout(time.Minute)
	for range 3 * pruneSlack {
		c := dial(t, at)
		sendAndRead(t, c, "")
		c.Close()
	}
	testenv.Eventually(t, "the other connections have ended", func() bool { return p.conns.count.Load() == 1 })
	if n := len(p.conns.upstreams.list); n > 2*pruneSlack {
		t.Errorf("the proxy lists %d connections, of which one is open", n)
	}
	p.feed.apply([]state.Update{{TargetGone: &port.Endpoints()[0].Target().TargetKey}})
	want(t, "resets of a removed backend", p.outage(t, "db", time.Minute, 0), 1)
	wantReset(t, client)
}

// eachHTTPPath runs a test for each pair of client and backend protocols, and for
// the gateway.
func eachHTTPPath(t *testing.T, h http.HandlerFunc, test func(t *testing.T, p *running, client *http.Transport)) {
	for _, app := range []lb.AppProtocol{lb.AppHTTP1, lb.AppHTTP2} {
		t.Run("to "+string(app), func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) {
				p, at := serveWith(t, defaultEngines, app, nil, serverFor(t, app, h))
				p.placeBackends()
				test(t, p, clientOf(t, at, http2, nil))
			})
		})
	}
	t.Run("gateway", func(t *testing.T) {
		bothVersions(t, func(t *testing.T, http2 bool) {
			e := newEdge(t, nil, plain)
			e.route("HTTPRoute", "web", under("/", e.httpService(t, "shop", h, nil)))
			e.placeBackends()
			test(t, e.running, clientOf(t, e.address, http2, nil))
		})
	})
}

func TestOutageFailsStreams(t *testing.T) {
	eachHTTPPath(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "event")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}, func(t *testing.T, p *running, client *http.Transport) {
		response, err := (&http.Client{Transport: client, Timeout: 20 * time.Second}).Get("http://shop/")
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body := bufio.NewReader(response.Body)
		if _, err := body.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		want(t, "resets", p.outage(t, "db", time.Minute, 0), 1)
		var timeout net.Error
		if _, err := io.ReadAll(body); err == nil || (errors.As(err, &timeout) && timeout.Timeout()) {
			t.Errorf("the stream ended with %v, want an error at once", err)
		}
	})
}

// The POST is on a pooled connection, and must not be sent again.
func TestOutageFailsWaitingRequests(t *testing.T) {
	var posts atomic.Int32
	eachHTTPPath(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			io.ReadAll(r.Body)
			posts.Add(1)
			<-r.Context().Done()
		}
	}, func(t *testing.T, p *running, client *http.Transport) {
		posts.Store(0)
		want(t, "first status", send(t, client, "GET http://shop/").StatusCode, http.StatusOK)
		status := make(chan int, 1)
		go func() {
			defer close(status)
			response, err := (&http.Client{Transport: client, Timeout: 20 * time.Second}).Post("http://shop/",
				"text/plain", strings.NewReader("order"))
			if err == nil {
				response.Body.Close()
				status <- response.StatusCode
			}
		}()
		testenv.Eventually(t, "the backend has the POST", func() bool { return posts.Load() == 1 })
		p.outage(t, "db", time.Minute, 0)
		if got := <-status; got != http.StatusBadGateway && got != http.StatusServiceUnavailable {
			t.Errorf("the POST got status %d, want 502 or 503", got)
		}
		want(t, "executions", posts.Load(), 1)

		want(t, "next status", send(t, client, "GET http://shop/").StatusCode, http.StatusOK)
		want(t, "resets of pooled connections", p.outage(t, "db", time.Minute, 0), 1)
		testenv.Eventually(t, "the pool has a new connection", func() bool {
			return send(t, client, "GET http://shop/").StatusCode == http.StatusOK
		})
	})
}

// These responses end with the connection, so a FIN would look like success.
func TestOutageResetsUpgradesAndUnframedResponses(t *testing.T) {
	for name, c := range map[string]struct{ request, response string }{
		"upgrade":  {"Connection: Upgrade\r\nUpgrade: websocket\r\n", "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"},
		"unframed": {"", "HTTP/1.0 200 OK\r\n\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			p, at := serveWith(t, defaultEngines, lb.AppHTTP, nil, backend(t, func(conn *net.TCPConn) {
				http.ReadRequest(bufio.NewReader(conn))
				fmt.Fprint(conn, c.response, "begin$")
				io.Copy(io.Discard, conn)
			}))
			p.placeBackends()
			client := dial(t, at)
			fmt.Fprint(client, "GET / HTTP/1.1\r\nHost: shop\r\n", c.request, "\r\n")
			received := bufio.NewReader(client)
			head, err := received.ReadString('$')
			if err != nil {
				t.Fatal(head, err)
			}
			want(t, "resets", p.outage(t, "db", time.Minute, 0), 1)
			rest, err := io.ReadAll(received)
			truncated := err == nil && strings.Contains(head, "chunked") && !strings.Contains(string(rest), "0\r\n\r\n")
			if !truncated && !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the client got %q and %v, want a reset", head+string(rest), err)
			}
		})
	}
}
