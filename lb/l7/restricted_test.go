package l7

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// denyLoopback restricts webKey so that the tests' requests get 403.
var denyLoopback = state.Update{Routing: &routing.Change{Route: &routing.Route{
	ID:      routing.ID{Kind: routing.KindRoutePolicy, Namespace: "shop", Name: "guard"},
	Parents: []routing.Parent{{Service: routing.ServicePort{Service: webKey.Service, Port: webKey.Port}}},
	Filters: []routing.Filter{{Sources: &routing.Sources{Deny: cidrs("127.0.0.0/8")}}},
}}}

func wantRejected(t *testing.T, what string, c net.Conn) {
	t.Helper()
	if got, err := io.ReadAll(c); len(got) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%s: got %q, %v; want a reset", what, got, err)
	}
}

func getOn(c net.Conn) (status int) {
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: web\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	io.Copy(io.Discard, response.Body)
	return response.StatusCode
}

func TestRestrictedPortServesOnlyHTTP(t *testing.T) {
	var reached atomic.Int32
	p, at := serveWith(t, defaultEngines, lb.AppUnknown, nil, backend(t, func(c *net.TCPConn) {
		reached.Add(1)
		io.WriteString(c, "220 hello\r\n")
	}))
	<-p.acceptor.started
	p.feed.apply([]state.Update{denyLoopback})
	silent := dial(t, at)
	for _, first := range []string{"\x16\x03\x01tls", "SET a b\r\n", "GET /key\r\n", "CONNECT a:443 HTTP/1.1\r\n\r\n"} {
		c := dial(t, at)
		io.WriteString(c, first)
		wantRejected(t, first, c)
	}
	silent.SetReadDeadline(time.Now().Add(serverFirstWait * 3 / 2))
	if got, _ := io.ReadAll(silent); len(got) > 0 {
		t.Errorf("a silent client got %q", got)
	}
	want(t, "status", getOn(dial(t, at)), http.StatusForbidden)
	want(t, "connections to the backend", reached.Load(), 0)
}

func TestRestrictionEndsEarlierConnections(t *testing.T) {
	t.Run("TCP", func(t *testing.T) {
		p, at := serveWith(t, defaultEngines, lb.AppUnknown, nil, backend(t, echo))
		c := dial(t, at)
		io.WriteString(c, "\x00")
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		p.feed.apply([]state.Update{denyLoopback})
		wantRejected(t, "an open connection", c)
	})
	t.Run("HTTP", func(t *testing.T) {
		web := httptest.NewServer(reporter("web"))
		t.Cleanup(web.Close)
		p, at := serveWith(t, defaultEngines, lb.AppUnknown, nil, addr(t, web.Listener.Addr().String()))
		idle := dial(t, at)
		busy := dial(t, at)
		want(t, "status before", getOn(idle), http.StatusOK)
		testenv.Eventually(t, "the connection is idle", func() bool {
			return len(p.conns.unroutedAt(func(*balance.Port) bool { return true })) == 0
		})
		want(t, "status before", getOn(busy), http.StatusOK)
		p.feed.apply([]state.Update{denyLoopback})
		want(t, "status on the busy connection", getOn(busy), 0)
		want(t, "status on the idle connection", getOn(idle), 0)
	})
}

// The agent sends a port before the rows that name it.
func TestRestrictedPortIsNotServedWithoutItsRow(t *testing.T) {
	web := httptest.NewServer(reporter("web"))
	t.Cleanup(web.Close)
	p, at := serveWith(t, defaultEngines, lb.AppUnknown, nil, addr(t, web.Listener.Addr().String()))
	<-p.acceptor.started
	p.feed.apply([]state.Update{{Route: &lb.Route{Port: webKey, Options: lb.DefaultL7Options(), Restricted: true}}})
	want(t, "status without the row", getOn(dial(t, at)), 0)
	waiting := dial(t, at)
	p.feed.apply([]state.Update{denyLoopback})
	want(t, "status with the row", getOn(waiting), http.StatusForbidden)
}
