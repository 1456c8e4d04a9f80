package routed

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/lb/l7/exchange"
)

// peek makes the router look at n bytes of each body, and describe them in a
// response header.
func (r *rig) peek(n int, prepare func(*exchange.Plan)) {
	r.plan(func(p *exchange.Plan) {
		if prepare != nil {
			prepare(p)
		}
		p.Await = func(_ context.Context, m exchange.Message, p *exchange.Plan) {
			if _, _, ok := p.PeekBody(m, 1); !ok {
				return
			}
			if body, whole, ok := p.PeekBody(m, n); ok {
				p.Response = append(p.Response, exchange.Edit{Name: "peeked", Value: describePeek(string(body), whole)})
			}
		}
	})
}

func describePeek(body string, whole bool) string {
	return fmt.Sprint(len(body), " ", body[max(len(body)-20, 0):], " ", whole)
}

func TestAPeekedBodyIsForwardedWhole(t *testing.T) {
	var counted strings.Builder
	for i := range 40_000 {
		fmt.Fprint(&counted, i, ",")
	}
	text := counted.String()
	forPairs(t, func(p pair) bool { return !p.backend.tls }, func(r *rig) {
		r.addBackend(echo)
		for _, n := range []int{10, exchange.MaxPeek} {
			r.peek(n, nil)
			for _, size := range []int{0, n - 1, n, n + 1, len(text)} {
				for _, request := range []*http.Request{
					r.request("POST", "/sized", strings.NewReader(text[:size])),
					r.request("POST", "/unsized", unsized(strings.NewReader(text[:size]))),
					r.request("POST", "/continue", strings.NewReader(text[:size]), "Expect", "100-continue"),
				} {
					got := r.do(request)
					what := fmt.Sprint(n, " of ", size, " bytes to ", request.URL.Path)
					r.equal(what, got, "200 "+text[:size])
					r.equal(what, got.Header.Get("Peeked"), describePeek(text[:min(n, size)], size <= n))
					r.equal(what, r.record().In, fmt.Sprint(size))
				}
			}
		}
	})
}

func TestAPeekedBodyCanBeRetried(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls && !p.backend.tls }, func(r *rig) {
		r.addBackend(failing(1, 500))
		r.peek(10, func(p *exchange.Plan) {
			p.Limits = &exchange.RouteLimits{Retry: &exchange.RetryRule{Attempts: 1, Codes: []int{500}}}
		})
		body := strings.Repeat("0123456789", 3000)
		request := r.request("POST", "/", strings.NewReader(body), "Expect", "100-continue")
		r.equal("response", r.do(request), "200 "+body)
	})
}

func TestPeekingIsLimited(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.backend == hop{} }, func(r *rig) {
		r.env.Limits.StallTimeout = 10 * short
		r.addBackend(echo)
		r.peek(100, func(p *exchange.Plan) { p.MaxBody = 10 })
		body, w := io.Pipe()
		defer w.Close()
		go io.WriteString(w, "a part")
		r.equal("a stall", r.do(r.request("POST", "/", body)), "408 body timeout\n")
		r.equal("too large", r.do(r.request("POST", "/", strings.NewReader("eleven byte"))), "413 body too large\n")
		r.equal("connections to the backend", r.dialed.Load(), "0")
	})
}

func TestARequestMayFollowAPeekedBody(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.http2 && p.backend == hop{} }, func(r *rig) {
		r.addBackend(echo)
		r.peek(100, nil)
		conn := r.connect()
		in := bufio.NewReader(conn)
		next := func() string {
			got := must(http.ReadResponse(in, nil))
			return response{got, string(must(io.ReadAll(got.Body)))}.String()
		}
		io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n")
		r.equal("interim response", next(), "100 ")
		io.WriteString(conn, "3\r\none\r\n0\r\n\r\nPOST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\ntwo")
		r.equal("responses", next()+", "+next(), "200 one, 200 two")
		io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n")
		next()
		io.WriteString(conn, "no size\r\n")
		r.equal("a malformed body", next(), "400 malformed chunk\n")
	})
}

func TestOnEndRunsOnceOnEveryPath(t *testing.T) {
	forPairs(t, func(p pair) bool { return !p.client.tls && !p.backend.tls }, func(r *rig) {
		var open atomic.Int32
		waiting := make(chan struct{}, 1)
		r.addBackend(func(_ http.ResponseWriter, request *http.Request) {
			switch request.URL.Path {
			case "/broken":
				panic(http.ErrAbortHandler)
			case "/backend":
				waiting <- struct{}{}
				<-request.Context().Done()
			}
		})
		r.route(func(m exchange.Message, p *exchange.Plan) {
			open.Add(1)
			p.OnEnd(func() { open.Add(-1) })
			switch string(m.Path()) {
			case "/local":
				p.Status = http.StatusForbidden
				p.Reason = "local"
			case "/peek":
				p.Await = func(_ context.Context, m exchange.Message, p *exchange.Plan) {
					waiting <- struct{}{}
					p.PeekBody(m, 10)
				}
			}
		})
		for _, path := range []string{"/", "/local", "/broken"} {
			r.do(r.request("POST", path, nil))
		}
		body, w := io.Pipe()
		defer w.Close()
		for _, request := range []*http.Request{r.request("POST", "/backend", nil), r.request("POST", "/peek", body)} {
			ctx, cancel := context.WithCancel(request.Context())
			go r.http.RoundTrip(request.WithContext(ctx))
			<-waiting
			cancel()
		}
		r.eventually("all have ended", func() bool { return open.Load() == 0 })
	})
}

func TestALocalResponseCanCloseTheConnection(t *testing.T) {
	forPairs(t, func(p pair) bool { return p.backend == hop{} }, func(r *rig) {
		r.plan(func(p *exchange.Plan) {
			p.Status = http.StatusOK
			p.Reason = "local"
			p.Close = true
			p.Body = []byte("{}")
			p.ContentType = "application/json"
		})
		for range 2 {
			got := r.get("/")
			r.equal("response", fmt.Sprint(got, got.Header["Content-Type"]), "200 {} [application/json]")
		}
		r.equal("connections", r.accepted.Load(), "2")
	})
}
