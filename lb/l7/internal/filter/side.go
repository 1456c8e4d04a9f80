package filter

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

const (
	// maxSidePools bounds the connection pools for the proxy's own requests.
	maxSidePools = 256
	// maxSideHeaders limits their responses' headers, in bytes.
	maxSideHeaders = 64 << 10
	sideIdle       = time.Minute
	// sideRoundTrips is how many RTTs are added to their timeouts, for a new TLS
	// connection, retransmissions and a second endpoint.
	sideRoundTrips = 16
	// sideHandshake ends a TLS handshake that has outlived its request.
	sideHandshake = 30 * time.Second
)

// sideClient sends the proxy's own requests, to mirrors and authorization
// servers. It uses net/http, because most routes have neither.
type sideClient struct {
	dial func(context.Context, *balance.Endpoint, state.Client) (net.Conn, error)
	// mirrored is the memory that copies of requests hold, in bytes.
	mirrored atomic.Int64

	mu    sync.Mutex
	pools map[poolKey]*http.Transport
}

// poolKey separates connections that must not be shared.
type poolKey struct {
	identity uint32
	http2    bool
	tls      *tls.Config
}

// destination is the backend of one of the proxy's own requests.
type destination struct {
	poolKey
	port   *balance.Port
	client state.Client
	guard  balance.Guard
	// repeatable is set if a request may be sent again although it has a body.
	repeatable bool
}

type dialTo struct {
	endpoint *balance.Endpoint
	client   state.Client
}

type dialKey struct{}

// destination returns where a request of the given protocol goes, or false if
// b is invalid or unknown, or its access controls reject the request.
func (b *backend) destination(r *request, sent exchange.Protocol) (d destination, ok bool) {
	c := r.conn
	d.port = r.portOf(b)
	if d.port == nil || b.Invalid != "" || !r.pipeline.admitsSide(r, b) {
		return d, false
	}

	protocol := b.protocol(r, d.port, sent)
	d.client, d.guard = c.client.Who(), c.client.Guard
	d.client.Checked = r.checksSide(b, d.port)
	d.identity = d.client.Tag()
	d.http2 = protocol == lb.AppHTTP2
	if b.TLS != nil {
		d.tls = c.f.tlsFor(b, r.clientCertificate(), protocol)
	}
	return d, true
}

// checksSide reports whether an admitted request of the proxy's own may pass the guard of a port's pods.
// It has not passed the authentication in another Service's rules, and may precede that of its own Service.
func (r *request) checksSide(b *backend, port *balance.Port) bool {
	if own := r.conn.f.serviceSteps(b.ServicePort); own != nil && own.authenticates {
		return true
	}

	dialed := r.conn.client.Port
	to := port.Key()
	if dialed == nil || !dialed.Route().Authenticated || dialed.Key().Service.Namespace != to.Service.Namespace {
		return false
	}
	p := &r.pipeline
	return dialed.Key().Service == to.Service || (p.passedOuter && p.outer != nil && p.outer.authenticates)
}

// unreachable is the error for a backend that has no destination.
func unreachable(b *backend) error {
	return fmt.Errorf("the Service port %s does not exist or does not admit the request",
		b.ServicePort)
}

func (s *sideClient) pool(key poolKey) *http.Transport {
	s.mu.Lock()
	defer s.mu.Unlock()

	if t := s.pools[key]; t != nil {
		return t
	}

	if s.pools == nil || len(s.pools) >= maxSidePools {
		s.pools = map[poolKey]*http.Transport{} // The old ones' connections time out.
	}

	t := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			to := ctx.Value(dialKey{}).(dialTo)
			return s.dial(ctx, to.endpoint, to.client)
		},
		TLSClientConfig: key.tls.Clone(), TLSHandshakeTimeout: sideHandshake,
		Protocols:           new(http.Protocols),
		DisableCompression:  true,
		MaxIdleConnsPerHost: 64, IdleConnTimeout: sideIdle, MaxResponseHeaderBytes: maxSideHeaders,
	}
	t.Protocols.SetHTTP1(!key.http2)
	t.Protocols.SetHTTP2(key.http2)
	t.Protocols.SetUnencryptedHTTP2(key.http2)
	s.pools[key] = t
	return t
}

func (s *sideClient) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.pools {
		t.CloseIdleConnections()
	}
}

// send sends a request to one of a port's endpoints that policy allows. One
// without a body, or a repeatable one, moves on to the next after a failure.
func (s *sideClient) send(d destination, request *http.Request) (*http.Response, error) {
	query := balance.Query{
		Guard: d.guard, Request: policyView{request}, Identity: d.client.Identity,
	}
	var failed error
	for {
		e, err := d.port.Pick(&query)
		if err != nil {
			return nil, errors.Join(failed, err)
		}

		attempt := request.Clone(context.WithValue(request.Context(), dialKey{}, dialTo{e, d.client}))
		attempt.URL.Scheme, attempt.URL.Host = "http", e.Address().String()
		if d.tls != nil {
			attempt.URL.Scheme = "https"
		}
		if attempt.GetBody != nil && failed != nil {
			attempt.Body, _ = attempt.GetBody() // It is in memory.
		}

		e.Begin()
		response, err := s.pool(d.poolKey).RoundTrip(attempt)
		e.End(balance.Neutral) // These requests must not get a backend ejected.
		once := request.Body != nil && !d.repeatable
		if err == nil || once || request.Context().Err() != nil || len(query.Tried) == 2 {
			return response, err
		}
		failed = err
		query.Tried = append(query.Tried, e)
	}
}

// policyView adapts a request for policy evaluation.
type policyView struct{ r *http.Request }

func (v policyView) Method() []byte { return []byte(v.r.Method) }
func (v policyView) Host() []byte   { return []byte(v.r.Host) }
func (v policyView) Path() []byte   { return []byte(v.r.URL.RequestURI()) }
func (v policyView) Field(name string) (value []byte) {
	for _, line := range v.r.Header.Values(name) {
		value = routing.JoinField(name, value, []byte(line))
	}
	return value
}

// editedHeaders returns a request's headers as the backend would see them,
// without those about its body's framing.
func editedHeaders(m exchange.Message, plan *exchange.Plan) http.Header {
	h := http.Header{}
	for name, value := range m.Fields() {
		if !plan.DropsBytes(name) {
			h.Add(string(name), string(value))
		}
	}

	if cookies := h["Cookie"]; len(cookies) > 1 {
		h.Set("Cookie", strings.Join(cookies, "; "))
	}

	for i, e := range plan.Request {
		if exchange.Adds(plan.Request, i) {
			h.Add(e.Name, e.Value)
		}
	}

	for _, name := range [...]string{
		"Content-Length", "Transfer-Encoding", "Expect", "Trailer", "Upgrade", "Connection",
	} {
		delete(h, name)
	}

	if h["User-Agent"] == nil {
		h["User-Agent"] = []string{""} // Otherwise net/http adds its own.
	}
	return h
}
