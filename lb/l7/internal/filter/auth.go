package filter

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"causeway/internal/publicca"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// authTimeout limits a request to a nearby or external authorization server.
const authTimeout = 10 * time.Second

// externalServers reaches authorization servers that are not Services, and that
// public CAs verify.
var externalServers = sync.OnceValue(func() *http.Transport { return newExternalTransport(&routing.BackendTLS{}) })

func newExternalTransport(t *routing.BackendTLS) *http.Transport {
	config := &tls.Config{RootCAs: poolOf(t.CAs), InsecureSkipVerify: t.Unverified}
	if t.CAs == "" && !t.Unverified {
		config.RootCAs = publicca.Pool()
	}

	if !t.Unverified && len(t.DNSNames)+len(t.URIs) > 0 { // They replace the URL's host.
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(s tls.ConnectionState) error {
			return verifyNames(s.PeerCertificates, config.RootCAs, t)
		}
	}

	return &http.Transport{
		DialContext: dialExternal, TLSClientConfig: config, TLSHandshakeTimeout: authTimeout,
		DisableCompression: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: sideIdle,
		MaxResponseHeaderBytes: maxSideHeaders,
	}
}

// onBehalfKey is the context key for the *Conn that has caused an external request.
type onBehalfKey struct{}

func dialExternal(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: authTimeout, Control: rejectNodeLocal}
	dial := func() (net.Conn, error) { return dialer.DialContext(ctx, network, address) }
	c, ok := ctx.Value(onBehalfKey{}).(*Conn)
	if !ok {
		return dial()
	}

	// A pod would take this connection for its node's, which passes its policies and guards.
	dialer.Control = func(network, address string, raw syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err == nil && c.f.cfg.Table.Pod(to.Addr().Unmap()) != nil {
			return fmt.Errorf("an authorization server cannot be at %s, which is a pod of the node: use a Service", address)
		}
		return rejectNodeLocal(network, address, raw)
	}
	if c.f.cfg.DialWithinShare != nil {
		return c.f.cfg.DialWithinShare(c.client.Who(), dial)
	}
	return dial()
}

// awsMetadata6 is the one metadata address in common use that is not link-local.
var awsMetadata6 = netip.MustParseAddr("fd00:ec2::254")

// rejectNodeLocal keeps a route's author from reaching node-local addresses
// through the proxy, which runs in the node's network namespace.
func rejectNodeLocal(_, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	if a := to.Addr().Unmap(); err != nil || !a.IsGlobalUnicast() || a == awsMetadata6 {
		return fmt.Errorf("an authorization server cannot be at %s, which is local to the node: use a Service", address)
	}
	return nil
}

// forwardAuth is a prepared [routing.Auth].
type forwardAuth struct {
	*routing.Auth
	owner   *routing.ID
	backend *backend        // nil for an external server
	server  *http.Transport // for an external server with its own TLS settings
}

func (a *forwardAuth) apply(r *request) {
	ctx, cancel := context.WithTimeout(r.ctx, r.conn.authTimeout(a.backend))
	defer cancel()
	response, err := a.send(ctx, r)
	if err != nil {
		r.conn.f.warn("authorization request failed", "route", *a.owner, "error", withoutURL(err))
		r.respond(http.StatusInternalServerError, "authorization failed")
		return
	}
	defer discard(response)
	pass := func(name string) {
		for _, value := range response.Header.Values(name) {
			r.editResponse(exchange.Add, name, value)
		}
	}
	switch status := response.StatusCode; {
	case status/100 == 2:
		a.copyHeaders(r, response.Header)
		pass("set-cookie")
	case a.RelayRedirects && status/100 == 3 && response.Header.Get("Location") != "":
		pass("set-cookie")
		r.editResponse(exchange.Set, "location", response.Header.Get("Location"))
		r.respond(status, "sign-in required")
	case status == http.StatusUnauthorized && a.SignIn != "":
		pass("set-cookie")
		r.editResponse(exchange.Set, "location", r.expand(a.SignIn))
		r.respond(http.StatusFound, "sign-in required")
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		pass("www-authenticate")
		if a.AlwaysSetCookie {
			pass("set-cookie")
		}
		r.respond(status, "not authorized")
	default:
		r.conn.f.warn("authorization server sent an unexpected status",
			"route", *a.owner, "status", status)
		r.respond(http.StatusInternalServerError, "authorization failed")
	}
}

// authTimeout returns the timeout for b, which is nil for an external server.
func (c *Conn) authTimeout(b *backend) time.Duration {
	if b != nil {
		if port := b.port(c.f.cfg.Table, c.family()); port != nil {
			return authTimeout + sideRoundTrips*port.MaxRTT()
		}
	}
	return authTimeout
}

// withoutURL removes the URL from an error. Its query must not be logged.
func withoutURL(err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		return u.Err
	}
	return err
}

// copyHeaders replaces request headers with the authorization server's. The
// client's are removed even if the server sent none.
func (a *forwardAuth) copyHeaders(r *request, from http.Header) {
	var edits []exchange.Edit
	replace := func(name, source string) {
		name = strings.ToLower(name)
		edits = append(edits, exchange.Edit{Op: exchange.Remove, Name: name})
		for _, value := range from.Values(source) {
			edits = append(edits, exchange.Edit{Op: exchange.Add, Name: name, Value: value})
		}
	}
	for _, name := range a.ResponseHeaders {
		replace(name, name)
	}

	for _, h := range a.RenamedHeaders {
		replace(h.Name, h.Value)
	}
	r.vouch(edits...)
}

// isReservedHeader reports whether a header is one that an [exchange.Edit] must
// not name.
func isReservedHeader(name string) bool {
	switch strings.ToLower(name) {
	case "host", "content-length", "transfer-encoding", "connection", "proxy-connection", "keep-alive", "upgrade", "te":
		return true
	}
	return false
}

func (a *forwardAuth) send(ctx context.Context, r *request) (*http.Response, error) {
	b := a.backend
	request, err := http.NewRequestWithContext(ctx, cmp.Or(a.Method, http.MethodGet), r.expandURL(a.URL), nil)
	if err != nil {
		return nil, err
	}

	edited := exchange.Plan{Screen: r.plan.Screen, Request: slices.Clip(r.plan.Request)}
	// ingress-nginx's names, and those that servers written for Traefik read.
	uri := r.uri()
	for _, h := range [...][2]string{
		{"x-original-url", r.from.Scheme() + "://" + string(r.Authority) + uri},
		{"x-original-method", string(r.Method)},
		{"x-auth-request-redirect", uri},
		{"x-original-uri", uri},
		{"x-sent-from", "nginx-ingress-controller"},
		{"x-forwarded-uri", uri},
		{"x-forwarded-method", string(r.Method)},
		{forwardedHost, string(r.Authority)},
	} {
		edited.Request = append(edited.Request, exchange.Edit{Op: exchange.Set, Name: h[0], Value: h[1]})
	}

	if edited.Screen == nil {
		edited.Screen = onlyEdited{}
	}

	for _, h := range a.Headers {
		switch name, value := strings.ToLower(h.Name), strings.Trim(r.expand(h.Value), " \t"); {
		case name == "host":
			request.Host = cmp.Or(value, request.Host)
		case !isReservedHeader(name):
			edited.Request = append(edited.Request, setOrRemove(name, value))
		}
	}

	request.Header = editedHeaders(r.message, &edited)
	request = request.WithContext(context.WithValue(request.Context(), onBehalfKey{}, r.conn))
	if a.server != nil {
		return a.server.RoundTrip(request)
	}
	if b == nil {
		return externalServers().RoundTrip(request)
	}

	to, ok := b.destination(r, exchange.HTTP1)
	if !ok {
		return nil, unreachable(b)
	}
	return r.conn.f.side.send(to, request)
}

// uri returns the normalized path and the query, as the backend gets them.
func (r *request) uri() string { return string(r.withQuery(append([]byte{}, r.Path...))) }
