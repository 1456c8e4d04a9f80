package l7

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// loginServer authenticates connections in two steps, as NTLM does. It keeps the
// state of each open connection in logins.
func loginServer(t *testing.T, logins *sync.Map) netip.AddrPort {
	s := httptest.NewUnstartedServer(nil)
	at := s.Listener.Addr().String()
	s.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, token, _ := strings.Cut(r.Header.Get("Authorization")+r.Header.Get("Proxy-Authorization"), " ")
		if token == "hello" {
			logins.Store(at+r.RemoteAddr, "challenged")
		} else if token != "" {
			logins.CompareAndSwap(at+r.RemoteAddr, "challenged", token)
		}
		user, ok := logins.Load(at + r.RemoteAddr)
		if !ok {
			user = "anonymous"
		}
		if !ok || user == "challenged" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprint(w, user)
	})
	s.Config.ConnState = func(c net.Conn, s http.ConnState) {
		if s == http.StateClosed {
			logins.Delete(at + c.RemoteAddr().String())
		}
	}
	s.Config.Protocols = onlyProtocol(true)
	s.Config.Protocols.SetHTTP1(true)
	s.Start()
	t.Cleanup(s.Close)
	return addr(t, at)
}

func TestAuthenticatedConnectionsArePrivate(t *testing.T) {
	for name, tc := range map[string]struct {
		http2 bool // the client
		app   lb.AppProtocol
	}{
		"HTTP1":        {false, lb.AppUnknown},
		"HTTP1ToHTTP2": {false, lb.AppHTTP2},
		"HTTP2":        {true, lb.AppHTTP2},
		"HTTP2ToHTTP1": {true, lb.AppHTTP1},
	} {
		for scheme, header := range map[string]string{
			"NTLM": "Authorization", "negotiate": "Authorization", "Negotiate": "Proxy-Authorization",
		} {
			t.Run(name+"/"+scheme, func(t *testing.T) {
				var logins sync.Map
				p, at := serveWith(t, defaultEngines, tc.app, nil, loginServer(t, &logins), loginServer(t, &logins))
				connect := func() oneConn {
					c, err := dialOnce(t.Context(), at, tc.http2)
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { c.Close() })
					return c
				}
				expect := func(c oneConn, token, want string) {
					t.Helper()
					r, _ := http.NewRequest(http.MethodGet, "http://"+at, nil)
					if token != "" {
						r.Header.Set(header, scheme+" "+token)
					}
					response, err := c.RoundTrip(r)
					if err != nil {
						t.Fatal(err)
					}
					defer response.Body.Close()
					if got, _ := io.ReadAll(response.Body); string(got) != want {
						t.Fatalf("served as %q, want %q", got, want)
					}
				}
				alice := connect()
				bob := connect()
				guest := connect()
				expect(alice, "", "anonymous")
				expect(alice, "hello", "challenged")
				expect(bob, "hello", "challenged")
				expect(bob, "bob", "bob")
				expect(alice, "alice", "alice")
				if !tc.http2 {
					expect(guest, "", "anonymous")
					testenv.Eventually(t, "the clients are idle", func() bool { return p.idleCount() == 3 })
				}
				for range 4 {
					expect(guest, "", "anonymous")
					expect(alice, "", "alice")
					expect(bob, "", "bob")
				}

				// Bob logs in again when his backend has been replaced.
				next := loginServer(t, &logins)
				changes := []state.Update{{Target: &lb.Target{
					Port: webKey, Address: next.Addr(), Number: next.Port(), Cluster: "east",
				}}}
				for _, e := range p.table.Ports()[0].Endpoints() {
					changes = append(changes, state.Update{TargetGone: &e.Target().TargetKey})
				}
				p.table.Apply(changes)
				expect(bob, "", "anonymous")
				expect(bob, "hello", "challenged")
				expect(bob, "bob", "bob")

				alice.Close()
				bob.Close()
				expect(guest, "", "anonymous")
				testenv.Eventually(t, "the logins end with their clients", func() bool {
					for range logins.Range {
						return false
					}
					return true
				})
			})
		}
	}
}
