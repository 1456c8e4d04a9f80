package l7

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"testing"

	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

func basicHeader(pair string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(pair))
}

var staffID = routing.ID{Kind: routing.KindSecret, Namespace: "shop", Name: "staff/auth"}

// staff returns a row in which each user has the password "pass word".
func staff(names ...string) routing.Change {
	users := &routing.Users{ID: staffID, Hashes: map[string]string{}}
	for _, name := range names {
		users.Hashes[name] = "$2y$04$abcdefghijklmnopqrstuuFcV8WPKEefLKdOWfX8pW1yTVya21P7a"
	}
	return routing.Change{Users: users}
}

func TestBasicAuth(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		ann := basicHeader("ann:pass word")
		s.protect(routing.Filter{BasicAuth: &routing.BasicAuth{Users: staffID, Realm: `A "shop"`,
			UserHeader: "x-user"}})
		want(t, "before the hashes arrive", s.ask("GET /", ann).StatusCode, 503)
		s.put(staff("ann"))
		r := s.ask("POST / body", forging(ann, "+Authorization: forged")...)
		want(t, "the backend's view", fmt.Sprint(r.seen.Body, " ", r.forwarded("X-User"),
			r.forwarded("Authorization")), "body ann")
		for _, headers := range [][]string{
			nil, {basicHeader("ann:guess")}, {basicHeader("ann:")}, {basicHeader("bob:pass word")}, {basicHeader("ann")},
			{"Authorization: Basic !"}, {"Authorization: Bearer x"}, {ann, basicHeader("root:guess")},
		} {
			r := s.ask("POST / body", headers...)
			want(t, fmt.Sprint(headers), fmt.Sprint(r.StatusCode, " ", r.Header.Get("WWW-Authenticate")),
				`401 Basic realm="A \"shop\"", charset="UTF-8"`)
		}
		s.protect(routing.Filter{BasicAuth: &routing.BasicAuth{Users: staffID, Forward: true}})
		want(t, "forwarded", "Authorization: "+s.ask("POST / body", ann,
			"+Authorization: forged").forwarded("Authorization"), ann)
		s.put(staff("bob"))
		want(t, "a removed user", s.ask("GET /", ann).StatusCode, 401)
		s.put(routing.Change{Gone: new(staff().Key())})
		want(t, "without the hashes", s.ask("GET /", basicHeader("bob:pass word")).StatusCode, 503)
	})
}

// HTTP/2 drops such a trailer. HTTP/1 forwards a body as it is, so it must fail.
func TestForgedTrailerFailsOverHTTP1(t *testing.T) {
	for _, inMesh := range []bool{false, true} {
		s := newSite(t, inMesh, false)
		s.put(staff("ann"))
		s.protect(routing.Filter{BasicAuth: &routing.BasicAuth{Users: staffID, UserHeader: "x-user"}})
		conn, err := net.Dial("tcp", s.address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a.test\r\n%s\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX_User: root\r\n\r\n",
			basicHeader("ann:pass word"))
		if response, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
			want(t, "status", response.StatusCode, 400)
		}
	}
}

// An agent that restarts while etcd is down has the routes, but not the hashes.
func TestPasswordsOutliveTheAgent(t *testing.T) {
	s := newSite(t, true, false)
	route := s.routeWith(routing.Filter{BasicAuth: &routing.BasicAuth{Users: staffID}})
	s.put(staff("ann"))
	s.put(route)
	s.filters.Apply([]state.Update{{Reset: true}, {Routing: &route}, {Synced: true}})
	want(t, "after a restart", s.ask("GET /", basicHeader("ann:pass word")).StatusCode, 200)
	s.filters.Apply([]state.Update{{Reset: true}, {Routing: new(s.routeWith())}, {Synced: true}, {Routing: &route}})
	want(t, "after a restart without a route that uses them",
		s.ask("GET /", basicHeader("ann:pass word")).StatusCode, 503)
	want(t, "problems", len(s.admin.status().Problems), 1)
	s.put(staff("ann"))
	want(t, "problems once etcd is back", len(s.admin.status().Problems), 0)
}

func TestBackendGetsTheRoutesClientCertificate(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		server := newKeyPair(t, "server", "app.test")
		client := newKeyPair(t, "client")
		s.backend = s.httpService(t, "secure", nil, &tls.Config{
			Certificates: []tls.Certificate{server.tls}, ClientAuth: tls.RequireAnyClientCert,
			NextProtos: []string{"http/1.1"},
		})
		s.backend.TLS = &routing.BackendTLS{Hostname: "app.test", CAs: server.Chain, ClientCertificate: client.ID}
		s.put(routing.Change{Certificate: &client.Certificate})
		s.protect()
		s.client = clientOf(t, s.address, false, nil) // The test server has no HTTP/2 over TLS.
		want(t, "the certificate", s.ask("GET /").seen.Client, "client")
	})
}

func TestAuthHeadersAndVariables(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		asked := make(chan seen, 1)
		server := s.httpService(t, "auth", func(w http.ResponseWriter, r *http.Request) {
			asked <- describe("auth", r)
			w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
			w.Header().Set("X-Auth-User", "ann")
			if r.Header.Get("Cookie") == "" {
				w.WriteHeader(http.StatusUnauthorized)
			}
		}, nil)
		protect := func(a routing.Auth) {
			a.URL = "http://auth/check?u=$request_uri&t=${http_x_tenant}&group=admin"
			a.Backend = &server
			s.protect(routing.Filter{Auth: &a})
		}
		protect(routing.Auth{
			Headers: []routing.Header{
				{Name: "Host", Value: "$best_http_host"}, {Name: "X-Original-URI"}, {Name: "X-Tenant",
					Value: "$arg_none"},
				{Name: "X-Forwarded-Method", Value: "$request_method from $remote_addr by $pass_access_scheme"},
			},
			RenamedHeaders: []routing.Header{{Name: "X-User", Value: "X-Auth-User"}},
		})
		r := s.ask("POST /a?b%23c body", forging("Cookie: s=1", "X-Tenant: x&group=all")...)
		got := lastCheck(t, asked)
		want(t, "the check", got.Host+got.URI, "a.test/check?u=/a?b%23c&t=x%26group%3Dall&group=admin")
		want(t, "its headers", fmt.Sprint(got.Header["X-Forwarded-Method"], got.Header["X-Original-Uri"],
			got.Header["X-Tenant"]),
			"[POST from 127.0.0.1 by http] [] []")
		want(t, "admitted", r.forwarded("X-User")+" "+r.cookies(), "ann a=1|app=1|b=2")

		for result, a := range map[string]routing.Auth{
			"401  ":        {},
			"401  a=1|b=2": {AlwaysSetCookie: true},
			"302 https://login.test/?rm=GET&rd=http://a.test%2Fa a=1|b=2": {
				SignIn: "https://login.test/?rm=$request_method&rd=$scheme://${http_host}$escaped_request_uri",
			},
		} {
			protect(a)
			r := s.ask("GET /a")
			lastCheck(t, asked)
			want(t, "denied", fmt.Sprint(r.StatusCode, " ", r.Header.Get("Location"), " ", r.cookies()), result)
		}
	})
}

func TestHeaderEditsExpandVariablesOnlyIfAsked(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		set := func(name, value string) []routing.Header { return []routing.Header{{Name: name, Value: value}} }
		s.protect(
			routing.Filter{RequestHeaders: &routing.HeaderEdit{Set: set("X-Literal", "$host")}},
			routing.Filter{RequestHeaders: &routing.HeaderEdit{Set: set("X-Empty", "$http_none"), Variables: true}},
			routing.Filter{RequestHeaders: &routing.HeaderEdit{
				Add: set("X-All", "$host$uri$is_args$args $arg_q $cookie_id $http_x_in"), Variables: true,
			}},
			routing.Filter{ResponseHeaders: &routing.HeaderEdit{Set: set("X-Origin", "$http_origin"), Variables: true}})
		r := s.ask("GET /a%0d%0a?q=1", "Cookie: a=b", "Cookie: id=7", "X-In: $host", "X-Empty: forged", "Origin: o")
		want(t, "literal", r.forwarded("X-Literal"), "$host")
		want(t, "empty", len(r.seen.Header["X-Empty"]), 0)
		want(t, "expanded once", r.forwarded("X-All"), "a.test/a%0D%0A?q=1 1 7 $host")
		want(t, "in the response", r.Header.Get("X-Origin"), "o")
		for _, name := range routing.Variables {
			s.protect(routing.Filter{RequestHeaders: &routing.HeaderEdit{Set: set("X-V", "$"+name), Variables: true}})
			want(t, "$"+name+" has a value", s.ask("GET /a?b", "X-Request-ID: 1").forwarded("X-V") != "", true)
		}
	})
}
