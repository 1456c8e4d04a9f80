package routed

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"weak"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/policy"
)

var edits = []exchange.Edit{
	{Op: exchange.Add, Name: "x-add", Value: "new"},
	{Op: exchange.Set, Name: "x-set", Value: "first"},
	{Op: exchange.Set, Name: "x-set", Value: "new"},
	{Op: exchange.Add, Name: "x-remove", Value: "new"},
	{Op: exchange.Remove, Name: "x-remove"},
}

var unedited = []string{"X-Add", "old", "X-Set", "old", "X-Set", "older", "X-Remove", "old", "X-Keep", "old"}

const edited = "[old new] [new] [] [old]"

func editable(h http.Header) string {
	return fmt.Sprint(h["X-Add"], h["X-Set"], h["X-Remove"], h["X-Keep"])
}

func TestRewritesAndEdits(t *testing.T) {
	forPairs(t, nil, func(r *rig) {
		r.addBackend(func(w http.ResponseWriter, req *http.Request) {
			for i := 0; i < len(unedited); i += 2 {
				w.Header().Add(unedited[i], unedited[i+1])
			}
			fmt.Fprintln(w, req.ProtoMajor == 2, req.TLS != nil, req.Host, req.RequestURI, editable(req.Header),
				req.Header["X-Forwarded-For"], req.Header["Cookie"])
		})
		seen := make(chan string, 1)
		r.route(func(m exchange.Message, p *exchange.Plan) {
			var set []string
			for name, value := range m.Fields() {
				if strings.EqualFold(string(name), "x-set") || strings.EqualFold(string(name), "host") ||
					name[0] == ':' {
					set = append(set, string(value))
				}
			}
			seen <- fmt.Sprintf("%s %s %s %s %s %t", m.Method(), m.Host(), m.Path(), m.Field("x-keep"), set,
				m.Field("x-empty") != nil)
			p.Host = append(p.Host, "inner.test"...)
			p.Path = append(p.Path, "/new%2F?q=2"...)
			p.Request = append(p.Request, edits...)
			p.Response = append(p.Response, edits...)
			p.Route = "the route"
		})
		for range 2 {
			got := r.get("/old?q=1", append(unedited[:len(unedited):len(unedited)], "Cookie", "a=1; b=2",
				"X-Empty", "")...)
			r.equal("the router's view", <-seen, "GET shop.test /old?q=1 old [old older] true")
			r.equal("the backend's view", got,
				fmt.Sprintln(200, r.backend.http2, r.backend.tls, "inner.test /new%2F?q=2", edited, "[] [a=1; b=2]"))
			r.equal("response headers", editable(got.Header), edited)
			record := r.record()
			r.equal("record", []any{record.Route, record.Status, record.Port == r.port}, "[the route 200 true]")
		}
		r.equal("client and backend connections", []int32{r.accepted.Load(), r.dialed.Load()}, "[1 1]")
	})
}

func TestLocalResponses(t *testing.T) {
	location := []exchange.Edit{{Op: exchange.Set, Name: "location", Value: "https://shop.test/"}}
	html := []exchange.Edit{{Op: exchange.Set, Name: "content-type", Value: "text/html"}}
	forPairs(t, func(p pair) bool { return p.backend == hop{} }, func(r *rig) {
		for _, test := range []struct {
			method string
			plan   exchange.Plan
			want   string // status, body, length, media type, location
			grpc   string
		}{
			{"GET", exchange.Plan{Status: 301, Reason: "redirect", Response: location}, `301 "" [0] "" [https://shop.test/]`, "2"},
			{"OPTIONS", exchange.Plan{Status: 204, Reason: "preflight", Response: location}, `204 "" [] "" [https://shop.test/]`, "2"},
			{"GET", exchange.Plan{Status: 404, Reason: "no route"}, `404 "no route\n" [9] "text/plain" []`, "12"},
			{"HEAD", exchange.Plan{Status: 500, Reason: "bad ref"}, `500 "" [8] "text/plain" []`, "14"},
			{"GET", exchange.Plan{Status: 401, Reason: "denied", Body: []byte("<p>"), Response: html}, `401 "<p>" [3] "text/html" []`, "16"},
			{"GET", exchange.Plan{Response: location}, `503 "no backend\n" [11] "text/plain" [https://shop.test/]`, "14"},
			{"GET", exchange.Plan{Port: r.port, Response: location}, `503 "no backend\n" [11] "text/plain" [https://shop.test/]`, "14"},
		} {
			r.plan(func(p *exchange.Plan) {
				p.Port = test.plan.Port
				p.App = lb.AppUnknown
				p.Status = test.plan.Status
				p.Reason = test.plan.Reason
				p.Body = test.plan.Body
				p.Response = append(p.Response, test.plan.Response...)
			})
			got := r.do(r.request(test.method, "/", nil))
			media, _, _ := strings.Cut(strings.Join(got.Header["Content-Type"], ","), ";")
			r.equal("response", fmt.Sprintf("%d %q %s %q %s", got.StatusCode, got.text, got.Header["Content-Length"],
				media, got.Header["Location"]), test.want)
			if record := r.record(); record.Status != got.StatusCode || record.Local == "" {
				r.Errorf("%s: the record has status %d and reason %q", test.want, record.Status, record.Local)
			}
			if r.client.http2 {
				got = r.do(r.request("POST", "/a.B/C", nil, "Content-Type", "application/grpc"))
				r.equal("gRPC", []any{got, got.Header["Content-Type"], got.Header["Grpc-Status"]},
					"[200  [application/grpc] ["+test.grpc+"]]")
				r.record()
			}
		}
		r.equal("client connections", r.accepted.Load(), "1")
	})
}

// guard allows only the request that it names.
type guard string

func (g guard) Refused(netip.AddrPort) {}
func (g guard) Allows(_ netip.AddrPort, r policy.Request) bool {
	return fmt.Sprintf("%s%s %s,%s,%s", r.Host(), r.Path(), r.Field("x-add"), r.Field("x-set"),
		r.Field("x-remove")) == string(g)
}

func TestPolicySeesTheForwardedRequest(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls && !p.backend.tls }, func(r *rig) {
		r.mu.Lock()
		r.guard = guard("inner.test/public old, new,new,")
		r.mu.Unlock()
		r.addBackend(respondWith("hello"))
		for path, want := range map[string]string{"/public": "200 hello", "/secret": "403 denied by policy\n"} {
			r.plan(func(p *exchange.Plan) {
				p.Host, p.Path, p.Request = []byte("inner.test"), []byte(path), append(p.Request, edits...)
			})
			r.equal(path, r.get("/public", unedited...), want)
		}
	})
}

func TestHashSelectsTheBackend(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls && !p.backend.tls }, func(r *rig) {
		for _, name := range []string{"a", "b", "c"} {
			r.addBackend(respondWith(name))
		}
		used := map[string]bool{}
		for hash := range uint64(30) {
			r.plan(func(p *exchange.Plan) {
				p.Hash = hash
				p.Hashed = true
			})
			first := r.get("/")
			r.equal("the same hash", r.get("/"), first.String())
			used[first.text] = true
		}
		if len(used) < 2 {
			r.Errorf("all hashes lead to %v", used)
		}
	})
}

// mirror reports the body that it received when the request ends.
type mirror struct {
	mu    sync.Mutex
	body  []byte
	ended chan string
}

func (m *mirror) Body(p []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.body = append(m.body, p...)
}

func (m *mirror) End(complete bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ended <- fmt.Sprint(complete, " ", string(m.body))
}

func TestMirrorsGetTheBodyOnce(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.backend.tls }, func(r *rig) {
		r.addBackend(failing(2, 500))
		ended := make(chan string, 10)
		r.plan(func(p *exchange.Plan) {
			p.Limits = &exchange.RouteLimits{Retry: &exchange.RetryRule{Attempts: 2, Codes: []int{500}}}
			p.Mirrors = append(p.Mirrors, &mirror{ended: ended})
		})
		long := strings.Repeat("0123456789", 5000)
		for i, body := range []string{"", "short", long, "short", long} {
			var from io.Reader = strings.NewReader(body)
			if i > 2 {
				from = unsized(from)
			}
			r.equal("response", r.do(r.request("POST", fmt.Sprint("/", i), from)), "200 "+body)
			r.equal("mirror", testenv.Receive(r, "the mirror", ended), "true "+body)
		}
		from, to := io.Pipe()
		go func() {
			io.WriteString(to, "half")
			r.eventually("the request has begun", func() bool { return len(r.records) == 5 && r.open.Load() == 1 })
			to.CloseWithError(io.ErrUnexpectedEOF)
		}()
		if _, err := r.http.RoundTrip(r.request("POST", "/cut", from)); err == nil {
			r.Error("a request with a broken body has succeeded")
		}
		if got := testenv.Receive(r, "the mirror", ended); !strings.HasPrefix(got, "false") {
			r.Errorf("after a broken body the mirror has %q", got)
		}
	})
}

func TestAwaitDelaysOnlyItsRequest(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.backend.tls }, func(r *rig) {
		r.addBackend(echo)
		waiting := make(chan bool)
		proceed := make(chan bool)
		mirrored := make(chan string, 1)
		r.route(func(m exchange.Message, p *exchange.Plan) {
			if string(m.Path()) != "/slow" {
				return
			}
			p.Mirrors = append(p.Mirrors, &mirror{ended: mirrored})
			p.Await = func(_ context.Context, m exchange.Message, p *exchange.Plan) {
				waiting <- true
				<-proceed
				p.Response = append(p.Response, exchange.Edit{Name: "x-user", Value: string(m.Field("x-token"))})
			}
		})
		done := make(chan response)
		go func() { done <- r.do(r.request("POST", "/slow", strings.NewReader("body"), "X-Token", "ann")) }()
		testenv.Receive(r, "Await", waiting)
		r.equal("another request", r.get("/"), "200 ")
		close(proceed)
		got := testenv.Receive(r, "the response", done)
		r.equal("response", []any{got, got.Header["X-User"], <-mirrored}, "[200 body [ann] true body]")
	})
}

func TestResetEndsAwait(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.client.http2 && p.backend == hop{} }, func(r *rig) {
		ctx, cancel := context.WithCancel(r.Context())
		mirrored := make(chan string, 1)
		r.plan(func(p *exchange.Plan) {
			p.Mirrors = append(p.Mirrors, &mirror{ended: mirrored})
			p.Await = func(ctx context.Context, _ exchange.Message, _ *exchange.Plan) {
				cancel()
				<-ctx.Done()
			}
		})
		r.http.RoundTrip(r.request("GET", "/", nil).WithContext(ctx))
		r.equal("mirror", testenv.Receive(r, "the mirror", mirrored), "false ")
		r.equal("reason", r.record().Local, "client gone")
	})
}

func TestOneConnectionReachesEveryKindOfBackend(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.backend == hop{} }, func(r *rig) {
		for _, h := range []hop{{false, false}, {true, true}, {false, true}, {true, false}} {
			key := web
			key.Port = h.String()
			r.table.Apply([]state.Update{{Route: &lb.Route{Port: key, Options: lb.DefaultL7Options()}}})
			r.addServer(key, h, h.config(), respondWith(h.String()))
			r.plan(func(p *exchange.Plan) {
				p.Port, _ = r.table.Port(key)
				if h.http2 {
					p.App = lb.AppHTTP2
				}
				if h.tls {
					p.TLS = h.config()
				}
			})
			r.equal("response", r.get("/"), "200 "+h.String())
			// Neither this port nor the client's own matters to the connection.
			r.table.Apply([]state.Update{{RouteGone: &key}, {RouteGone: &web}})
		}
		r.eventually("the connection is idle", func() bool { return r.parked.Load() > 0 })
		r.plan(func(p *exchange.Plan) {
			p.Status = 404
			p.Reason = "no route"
		})
		r.equal("response", r.get("/"), "404 no route\n")
		r.equal("client connections", r.accepted.Load(), "1")
	})
}

func TestBackendTLSFailures(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.backend.tls && !p.client.tls }, func(r *rig) {
		server := r.backend.config()
		server.ClientAuth = tls.RequireAnyClientCert
		r.addServer(web, r.backend, server, respondWith("hello"))
		r.equal("a good configuration", r.get("/"), "200 hello")
		wrongName := r.backend.config()
		noCertificate := r.backend.config()
		wrongName.ServerName = "other.test"
		noCertificate.Certificates = nil
		r.plan(func(p *exchange.Plan) { p.TLS = wrongName })
		r.equal("a wrong name", r.get("/"), "503 backend TLS failed\n")
		r.plan(func(p *exchange.Plan) { p.TLS = noCertificate })
		if got := r.get("/"); got.StatusCode != 502 && got.StatusCode != 503 {
			r.Errorf("without a client certificate: %s", got)
		}
		_, failures := r.port.Endpoints()[0].Counts()
		r.equal("failures held against the backend", failures, "0")
	})
}

func TestReplacedTLSConfigurationIsReleased(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.backend.tls && !p.client.tls }, func(r *rig) {
		r.mu.Lock()
		r.env.Limits.UpstreamIdle = short
		r.mu.Unlock()
		r.addBackend(respondWith("hello"))
		var used weak.Pointer[tls.Config]
		r.plan(func(p *exchange.Plan) {
			p.TLS = r.backend.config()
			r.mu.Lock()
			defer r.mu.Unlock()
			used = weak.Make(p.TLS)
		})
		r.equal("response", r.get("/"), "200 hello")
		r.record()
		r.eventuallyEvery(25*short, "nothing refers to the configuration", func() bool {
			runtime.GC()
			r.mu.Lock()
			defer r.mu.Unlock()
			return used.Value() == nil
		})
	})
}
