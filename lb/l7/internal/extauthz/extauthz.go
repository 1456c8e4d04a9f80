// Package extauthz speaks Envoy's ext_authz protocol, over HTTP and over gRPC. It
// turns a client's request into one for the authorization server, and the
// server's response into a [Decision].
//
// It does not choose the server or connect to it.
package extauthz

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// partialBody tells the server whether it has only the start of the body.
const partialBody = "X-Envoy-Auth-Partial-Body"

// Check describes a client's request.
type Check struct {
	// Target is the path and the query.
	Method, Scheme, Host, Target, Protocol string
	// Header is consumed by [Client.Request].
	Header http.Header
	// Size is the declared length of the body, or -1. Body is its start.
	Size    int64
	Body    []byte
	Partial bool

	Source, Destination netip.AddrPort
	// Principal and Labels describe the source, if the proxy knows who that is.
	Principal string
	Labels    map[string]string
	SNI       string
}

// Decision is the server's verdict. Its edits are valid, but may name headers
// that a filter must not change.
type Decision struct {
	// Status is 0 if the request is admitted.
	Status int
	// Body is for a denied client, or nil for the proxy's own.
	Body              []byte
	Request, Response []exchange.Edit
	// Query changes the query of an admitted request. It may be nil.
	Query *QueryEdit
}

// Client carries out one filter. It is safe for concurrent use.
type Client struct {
	config                             *routing.ExternalAuth
	request, backend, denied, admitted names
	invalid                            error
}

// New returns a client. If the filter is invalid, each request fails.
func New(config *routing.ExternalAuth) *Client {
	c := &Client{config: config}
	c.request, c.backend = c.compile(config.RequestHeaders), c.compile(config.BackendHeaders)
	c.denied, c.admitted = c.compile(config.DeniedHeaders), c.compile(config.AdmittedHeaders)
	return c
}

// Request returns the request for the server. Its URL has no scheme or host, and
// it is safe to send more than once.
func (c *Client) Request(ctx context.Context, check *Check) (*http.Request, error) {
	if c.invalid != nil {
		return nil, c.invalid
	}

	for name := range check.Header {
		if name == partialBody || !c.sends(strings.ToLower(name)) {
			delete(check.Header, name)
		}
	}

	if c.config.MaxBody > 0 {
		check.Header.Set(partialBody, strconv.FormatBool(check.Partial))
	}

	build := c.httpRequest
	if c.config.GRPC {
		build = c.grpcRequest
	}

	r, err := build(check)
	if err != nil {
		return nil, err
	}

	for _, h := range c.config.AddHeaders {
		r.Header.Set(h.Name, h.Value)
		if strings.EqualFold(h.Name, "host") {
			r.Host = h.Value
		}
	}

	// Without values, neither is sent. The first keeps net/http from adding its
	// own, and the second lets it retry on a connection that the server has closed.
	for _, name := range [...]string{"User-Agent", "Idempotency-Key"} {
		if r.Header[name] == nil {
			r.Header[name] = nil
		}
	}
	return r.WithContext(ctx), nil
}

// Decide reads the server's response. has reports whether the client's request
// has a header. An error means that the server has failed.
func (c *Client) Decide(response *http.Response, has func(name string) bool) (Decision, error) {
	if c.config.GRPC {
		return c.grpcDecision(response, has)
	}
	return c.httpDecision(response)
}

// sends reports whether the server gets a client's header, named in lower case.
func (c *Client) sends(name string) bool {
	if c.config.GRPC {
		return len(c.request) == 0 || c.request.match(name)
	}
	return name == "authorization" || c.request.match(name)
}

// newRequest passes target on as it is. Parsing could change its escapes.
func newRequest(method, host, target string, header http.Header, body []byte) *http.Request {
	r := &http.Request{Method: method, Host: host, URL: &url.URL{Opaque: target}, Header: header}
	if len(body) > 0 {
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
		r.Body, _ = r.GetBody()
		r.ContentLength = int64(len(body))
	}
	return r
}

// names selects headers by their names in lower case.
type names []func(string) bool

func (n names) match(name string) bool {
	return slices.ContainsFunc(n, func(selects func(string) bool) bool { return selects(name) })
}

func (c *Client) compile(list []routing.NameMatch) (n names) {
	for _, m := range list {
		switch m.Type {
		case routing.Exact:
			n = append(n, func(name string) bool { return name == m.Value })
		case routing.StringPrefix:
			n = append(n, func(name string) bool { return strings.HasPrefix(name, m.Value) })
		default:
			if pattern, err := regexp.Compile("^(?:" + m.Value + ")$"); err == nil && m.Type == routing.Regex {
				n = append(n, pattern.MatchString)
			} else {
				c.invalid = fmt.Errorf("the %s match %q for header names is invalid",
					m.Type, m.Value)
			}
		}
	}
	return n
}

// replacing returns how a response gets the first value of a header. Cookies and
// Vary are lists to which other filters add too.
func replacing(name string) exchange.EditOp {
	if name == "set-cookie" || name == "vary" {
		return exchange.Add
	}
	return exchange.Set
}

// deny returns a denial. A body that is empty or too long is left to the proxy,
// so the headers that describe it are dropped.
func deny(status int, headers []exchange.Edit, body []byte) Decision {
	if len(body) == 0 || len(body) > routing.MaxPage {
		body, headers = nil, slices.DeleteFunc(headers, func(e exchange.Edit) bool {
			return describesBody(e.Name)
		})
	}
	return Decision{Status: status, Response: headers, Body: body}
}

func describesBody(name string) bool { return name == "content-type" || name == "content-encoding" }
