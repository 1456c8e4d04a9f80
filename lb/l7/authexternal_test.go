package l7

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	auth "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	types "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/internal/dev/testenv/port"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

func exactly(names ...string) (all []routing.NameMatch) {
	for _, name := range names {
		all = append(all, routing.NameMatch{Type: routing.Exact, Value: name})
	}
	return all
}

func externalAuth(a routing.ExternalAuth) routing.Filter { return routing.Filter{ExternalAuth: &a} }

// httpAuthorizer declares a server that decides by the Authorization header.
func (s *site) httpAuthorizer() (routing.Backend, <-chan seen) {
	asked := make(chan seen, 64)
	return s.httpService(s.t, "authz", func(w http.ResponseWriter, r *http.Request) {
		asked <- describe("authz", r)
		h := w.Header()
		h["Set-Cookie"], h["Content-Type"], h["X-Internal"] = []string{"a=1",
			"b=2"}, []string{"text/html"}, []string{"1"}
		switch user := r.Header.Get("Authorization"); user {
		case "ann":
			h.Set("X-User", user)
			h.Set("X-Envoy-Auth-Headers-To-Remove", "authorization, host")
		case "hop":
			h.Set("Connection", "X-User")
			for _, name := range []string{"X-User", "Expect", "Http2-Settings", "Proxy-Authorization"} {
				h.Set(name, "1")
			}
		case "anonymous":
		case "accepted":
			w.WriteHeader(http.StatusAccepted)
		case "crash":
			http.Error(w, "a stack trace", http.StatusInternalServerError)
		case "slow":
			<-r.Context().Done()
		case "verbose":
			w.WriteHeader(http.StatusUnauthorized)
			io.WriteString(w, strings.Repeat("x", routing.MaxPage+1))
		default:
			h.Set("Location", "/login")
			w.WriteHeader(http.StatusFound)
			io.WriteString(w, "<a>Sign in</a>")
		}
	}, nil), asked
}

func TestExternalAuthOverHTTP(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		server, asked := s.httpAuthorizer()
		config := routing.ExternalAuth{
			Backend: server, PathPrefix: "/check", AddHeaders: []routing.Header{{Name: "X-Tier", Value: "admin"}},
			RequestHeaders: append(exactly("cookie"), routing.NameMatch{Type: routing.Regex, Value: "x-t.*"}),
			BackendHeaders: exactly("x-user", "cookie"), AdmittedHeaders: exactly("set-cookie"),
		}
		s.protect(externalAuth(config))
		r := s.ask("POST /a/../b?c%23 body", forging("Authorization: ann", "Cookie: s=1", "X-Tier: forged",
			"X-Other: 1")...)
		got := lastCheck(t, asked)
		want(t, "the check", fmt.Sprint(got.Host, got.URI, got.Body, got.Header),
			"a.test/check/b?c%23map[Authorization:[ann] Content-Length:[0] Cookie:[s=1] X-Tier:[admin]]")
		want(t, "the backend's view", fmt.Sprintln(r.seen.Host, r.seen.URI, r.seen.Body, r.forwarded("X-User"),
			r.forwarded("Cookie"), r.forwarded("Authorization")+r.forwarded("X-Internal")), "a.test /b?c%23 body ann s=1 \n")
		want(t, "the client's cookies", r.cookies(), "a=1|app=1|b=2")
		want(t, "without a user", s.ask("POST / body", forging("Authorization: anonymous")...).forwarded("X-User"), "")

		denied := func(user, result string) {
			t.Helper()
			r := s.ask("POST / body", "Authorization: "+user)
			want(t, user, fmt.Sprintf("%d %s %s %.10s %s", r.StatusCode, r.Header.Get("Location"), r.cookies(),
				r.Header.Get("Content-Type"), strings.TrimSpace(r.text)), result)
		}
		denied("nobody", "302 /login a=1|b=2 text/html <a>Sign in</a>")
		denied("verbose", "401  a=1|b=2 text/plain not authorized")
		denied("crash", "403   text/plain authorization failed")
		want(t, "only 200 admits", s.ask("GET /", "Authorization: accepted").StatusCode, 202)
		config.DeniedHeaders = exactly("x-none")
		config.FailureStatus = 503
		s.protect(externalAuth(config))
		denied("nobody", "302 /login  text/html <a>Sign in</a>")
		config.Timeout = time.Millisecond
		s.protect(externalAuth(config))
		denied("slow", "503   text/plain authorization failed")

		// Gateway API's default copies all headers, which must not change the body's type.
		s.protect(externalAuth(routing.ExternalAuth{
			Backend: server, BackendHeaders: []routing.NameMatch{{Type: routing.StringPrefix}},
		}))
		r = s.ask("POST / body", "Authorization: ann", "Content-Type: application/json", "X-User: root")
		want(t, "all headers", fmt.Sprintln(r.seen.Body, r.forwarded("X-User"), r.forwarded("X-Internal"),
			r.forwarded("Content-Type")), "body ann 1 application/json\n")
		r = s.ask("POST / body", "Authorization: hop", "X-User: root")
		want(t, "control headers", r.seen.Body+r.forwarded("X-User")+r.forwarded("Expect")+r.forwarded("Http2-Settings")+
			r.forwarded("Proxy-Authorization"), "body")
	})
}

func TestExternalAuthGetsTheBody(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		server, asked := s.httpAuthorizer()
		long := strings.Repeat("0123456789", 20_000)
		check := func(partial bool, body, result string, headers ...string) {
			t.Helper()
			s.protect(externalAuth(routing.ExternalAuth{Backend: server, MaxBody: 10, PartialBody: partial}))
			r := s.ask("PUT / "+body, append(headers, "Authorization: ann")...)
			got := fmt.Sprint(r.StatusCode)
			if len(asked) > 0 {
				check := lastCheck(t, asked)
				got += fmt.Sprint(" ", check.Body, check.Header["X-Envoy-Auth-Partial-Body"], r.seen.Body == body)
			}
			want(t, fmt.Sprintf("%.12s", body), got, result)
		}
		check(false, long[:10], "200 0123456789[false] true")
		check(false, long[:3], "200 012[false] true", "+X-Chunked: 1")
		check(true, long, "200 0123456789[true] true")
		check(false, long[:11], "413")
	})
}

// grpcAuthorizer is an ext_authz server that decides by the Authorization header.
type grpcAuthorizer struct {
	auth.UnimplementedAuthorizationServer
	asked chan *auth.AttributeContext
}

func option(name, value string, action core.HeaderValueOption_HeaderAppendAction) *core.HeaderValueOption {
	return &core.HeaderValueOption{Header: &core.HeaderValue{Key: name, Value: value}, AppendAction: action}
}

func (a *grpcAuthorizer) Check(ctx context.Context, r *auth.CheckRequest) (*auth.CheckResponse, error) {
	a.asked <- r.Attributes
	cookies := []*core.HeaderValueOption{option("Set-Cookie", "a=1", 0), option("Set-Cookie", "b=2", 0)}
	admit := func(ok *auth.OkHttpResponse) (*auth.CheckResponse, error) {
		return &auth.CheckResponse{Status: &status.Status{},
			HttpResponse: &auth.CheckResponse_OkResponse{OkResponse: ok}}, nil
	}
	denial := &auth.CheckResponse{Status: &status.Status{Code: int32(codes.PermissionDenied)}}
	switch r.Attributes.Request.Http.Headers["authorization"] {
	case "ann":
		appended := option("X-List", "b", 0)
		//lint:ignore SA1019 Real servers use it.
		appended.Append = wrapperspb.Bool(true)
		return admit(&auth.OkHttpResponse{
			Headers: []*core.HeaderValueOption{
				option("X-User", "ann"+strings.Join(metadata.ValueFromIncomingContext(ctx, "x-tenant"), ""),
					0), appended,
				option("X-Kept", "new", core.HeaderValueOption_ADD_IF_ABSENT), option("Content-Length", "1", 0),
				option("X-Absent", "new", core.HeaderValueOption_OVERWRITE_IF_EXISTS), option(":path", "/admin", 0),
			},
			HeadersToRemove: []string{"Authorization", "host", ":path"},
			ResponseHeadersToAdd: append(cookies, option("Content-Type", "new", core.HeaderValueOption_ADD_IF_ABSENT),
				option("X-Absent", "new", core.HeaderValueOption_OVERWRITE_IF_EXISTS)),
			QueryParametersToSet:    []*core.QueryParameter{{Key: "user", Value: "a&n"}},
			QueryParametersToRemove: []string{"token"},
		})
	case "injecting":
		return admit(&auth.OkHttpResponse{Headers: []*core.HeaderValueOption{option("X-User", "a\r\nX-Admin: 1", 0)}})
	case "crash":
		return nil, io.ErrUnexpectedEOF
	case "busy":
		denial.HttpResponse = &auth.CheckResponse_ErrorResponse{ErrorResponse: &auth.DeniedHttpResponse{Body: "busy"}}
	case "nobody":
		denial.HttpResponse = &auth.CheckResponse_DeniedResponse{DeniedResponse: &auth.DeniedHttpResponse{
			Status: &types.HttpStatus{Code: types.StatusCode_Unauthorized}, Headers: cookies, Body: "who?",
		}}
	}
	return denial, nil
}

func serveGRPCAuthorizer(t *testing.T, r *running) (routing.Backend, *grpcAuthorizer, *grpc.Server) {
	a := &grpcAuthorizer{asked: make(chan *auth.AttributeContext, 64)}
	server := grpc.NewServer()
	l := port.Listen(t)
	auth.RegisterAuthorizationServer(server, a)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return r.service("authz", addr(t, l.Addr().String())), a, server
}

func TestExternalAuthOverGRPC(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		backend, a, server := serveGRPCAuthorizer(t, s.running)
		config := routing.ExternalAuth{
			Backend: backend, GRPC: true, MaxBody: 100, FailureStatus: 503, Context: map[string]string{"tier": "admin"},
			AddHeaders: []routing.Header{{Name: "X-Tenant", Value: "@shop"}},
		}
		s.protect(externalAuth(config))
		r := s.ask("POST /a?%74oken=1&user=root&z=%20 b\xffdy",
			forging("Authorization: ann", "X-List: a", "X-Kept: old", "X-Two: 1", "X-Two: \xff")...)
		got := lastCheck(t, a.asked)
		h := got.Request.Http
		want(t, "the request", fmt.Sprintln(h.Method, h.Scheme, h.Host, h.Path, h.Headers[":path"],
			h.Headers["x-two"], h.Body,
			string(h.RawBody), h.Size, h.Protocol == r.Proto || h.Protocol+".0" == r.Proto, got.ContextExtensions),
			"POST http a.test /a?%74oken=1&user=root&z=%20 /a?%74oken=1&user=root&z=%20 1,! b!dy b\xffdy -1 true map[tier:admin]\n")
		want(t, "the source", got.Source.Address.GetSocketAddress().Address, "127.0.0.1")
		want(t, "the destination", got.Destination.Address.GetSocketAddress().GetPortValue(),
			uint32(addr(t, s.address).Port()))
		if who := got.Source.Principal + " " + got.Source.Labels["workload"]; s.inMesh {
			want(t, "the client", who, "buyers/pod Deployment/buyer")
		} else {
			want(t, "the client", who, " ")
		}
		want(t, "the backend's view", fmt.Sprintln(r.seen.Host+r.seen.URI, r.forwarded("X-User"), r.forwarded("X-List"),
			r.forwarded("X-Kept"), r.forwarded("X-Absent")+r.forwarded("Authorization")),
			"a.test/a?z=%20&user=a%26n ann@shop a|b old \n")
		want(t, "the client's cookies", r.cookies(), "a=1|app=1|b=2")

		want(t, "conditional response headers", fmt.Sprint(r.Header["Content-Type"], r.Header["X-Absent"]),
			"[text/plain; charset=utf-8] []")

		config.RequestHeaders = exactly("authorization")
		config.MaxBody = 0
		s.protect(externalAuth(config))
		for user, result := range map[string]string{
			"nobody": "401 a=1|b=2 who?", "mallory": "403  not authorized\n", "busy": "503  busy",
			"crash": "503  authorization failed\n", "injecting": "503  authorization failed\n",
		} {
			r := s.ask("POST / body", "Authorization: "+user, "Cookie: s=1")
			want(t, user, fmt.Sprint(r.StatusCode, " ", r.cookies(), " ", r.text), result)
			h := lastCheck(t, a.asked).Request.Http
			want(t, "the selected headers", fmt.Sprint(h.Headers, h.Size, h.Body), "map[authorization:"+user+"] 4")
		}
		server.Stop()
		want(t, "without the server", s.ask("GET /", "Authorization: ann").StatusCode, 503)
	})
}

func TestExternalAuthSkipsAFailingEndpoint(t *testing.T) {
	s := newSite(t, false, true)
	backend, _, _ := serveGRPCAuthorizer(t, s.running)
	failing := listen(t)
	defer failing.Close()
	go func() {
		for conn, err := failing.Accept(); err == nil; conn, err = failing.Accept() {
			conn.(*net.TCPConn).SetLinger(0)
			conn.Close()
		}
	}()
	at := addr(t, failing.Addr().String())
	s.feed.apply([]state.Update{{Target: &lb.Target{
		Port: backend.Key(l4.TCP, lb.IPv4), Address: at.Addr(),
		Number: at.Port(), Cluster: "west",
	}}})
	s.protect(externalAuth(routing.ExternalAuth{Backend: backend, GRPC: true}))
	for range 10 {
		want(t, "status", s.ask("GET /", "Authorization: ann").StatusCode, 200)
	}
}

func TestExternalAuthGetsOnlyAVerifiedPrincipal(t *testing.T) {
	e := newEdge(t, nil)
	server := e.certificate("server", "a.test")
	ann := newKeyPair(t, "ann")
	e.listen(routing.Listener{Name: "web", Protocol: routing.HTTPS, Certificates: []routing.ID{server.ID}})
	backend, a, _ := serveGRPCAuthorizer(t, e.running)
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil),
		routing.Filter{ClientCertificate: &routing.ClientCertificate{CAs: ann.Chain, Optional: true, AnyIssuer: true}},
		externalAuth(routing.ExternalAuth{Backend: backend, GRPC: true})))
	for principal, pair := range map[string]keyPair{"spiffe://shop/ann": ann, "": newKeyPair(t, "ann")} {
		config := trusting(server)
		config.Certificates = []tls.Certificate{pair.tls}
		want(t, "status", send(t, clientOf(t, e.address, true, config), "GET https://a.test/",
			"Authorization: ann").StatusCode, 200)
		got := lastCheck(t, a.asked)
		want(t, "principal and SNI", got.Source.Principal+" "+got.TlsSession.GetSni(), principal+" a.test")
	}
}
