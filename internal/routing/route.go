package routing

import (
	"iter"
	"net/netip"
	"slices"
	"time"

	"causeway/lb"
)

// Route is an accepted route or Ingress.
type Route struct {
	ID ID `json:"id"`
	// Created, in Unix seconds, breaks ties: the oldest route wins.
	Created int64    `json:"created,omitempty"`
	Parents []Parent `json:"parents"`
	// Rules are in the object's order. A TLS, TCP or UDP route has one rule,
	// with only backends.
	Rules []Rule `json:"rules"`
	// Certificates are an Ingress's spec.tls, for the listeners in Parents.
	Certificates []HostCertificate `json:"certificates,omitempty"`
	// TLSHosts are the names and "*.SUFFIX" that an Ingress's spec.tls covers,
	// even while their Secret is unusable. See [Rule.RedirectTLSHosts].
	TLSHosts []string `json:"tlsHosts,omitempty"`
	// RedirectUnmatched redirects plain HTTP requests for TLSHosts that no rule
	// matches, instead of responding with 404.
	RedirectUnmatched bool `json:"redirectUnmatched,omitempty"`
}

// Parent is a listener or, for traffic inside the mesh, a Service port that a
// route is attached to.
type Parent struct {
	Listener ListenerKey `json:"listener,omitzero"`
	// Hostnames is the intersection of the route's and the listener's: names
	// and "*.SUFFIX". Empty means any. It is empty for a Service.
	Hostnames []string `json:"hostnames,omitempty"`

	Service ServicePort `json:"service,omitzero"`
	// Clients limits a Service's route to clients in this namespace, for whom
	// it replaces the routes without one.
	Clients string `json:"clients,omitempty"`
}

// HostCertificate serves Hosts, or any name without a better one if it is empty.
type HostCertificate struct {
	Hosts       []string `json:"hosts,omitempty"`
	Certificate ID       `json:"certificate"`
}

// ServicePort identifies a Service port in both IP families. A ServiceImport
// is named by its derived Service.
type ServicePort struct {
	Service lb.Name `json:"service"`
	// Port is the port's name, or its number if it has none, as in [lb.PortKey].
	Port string `json:"port"`
}

// Key returns the port's key for one protocol and family.
func (p ServicePort) Key(protocol lb.Protocol, family lb.Family) lb.PortKey {
	return lb.PortKey{Service: p.Service, Port: p.Port, Protocol: protocol, Family: family}
}

func (p ServicePort) String() string { return p.Service.String() + ":" + p.Port }

// Rule is what happens to the requests that one of Matches selects.
type Rule struct {
	// Name is the rule's name, or its index in the object.
	Name string `json:"name,omitempty"`
	// Matches is empty if every request matches.
	Matches []Match `json:"matches,omitempty"`
	// Host restricts an Ingress's rule to a name or, as "*.SUFFIX", to one more
	// label. It takes the place of the parent's Hostnames.
	Host string `json:"host,omitempty"`
	// Default marks an Ingress's default backend, which serves the requests
	// that no other rule of the listener matches.
	Default bool `json:"default,omitempty"`
	// Closed makes the rule respond with an error instead of serving requests.
	Closed  *Closed  `json:"closed,omitempty"`
	Filters []Filter `json:"filters,omitempty"`
	// Backends without any weight, or none, mean 500, unless a filter responds.
	Backends []Backend `json:"backends,omitempty"`
	// Canary marks a rule that serves nothing by itself. It takes requests from
	// another Ingress's rule with the same Host and Matches, whose other
	// settings apply.
	Canary *Canary `json:"canary,omitempty"`

	// Timeout limits a request and BackendTimeout each attempt, response body
	// included. Nil keeps the Service's setting, and 0 disables it.
	Timeout        *time.Duration `json:"timeout,omitempty"`
	BackendTimeout *time.Duration `json:"backendTimeout,omitempty"`
	// IdleTimeout limits the wait for the response to begin, and any pause in
	// either body. 0 keeps the Service's setting.
	IdleTimeout time.Duration `json:"idleTimeout,omitempty"`
	Retry       *Retry        `json:"retry,omitempty"`
	Session     *Session      `json:"session,omitempty"`
	// MaxBody is the largest request body in bytes, or 0 for any.
	MaxBody int64 `json:"maxBody,omitempty"`

	// RedirectTLSHosts applies [ToHTTPS] before Filters if the request's host is
	// among the TLSHosts of any of the listener's routes.
	RedirectTLSHosts bool `json:"redirectTLSHosts,omitempty"`
	// AnyHeaderNames makes an Ingress's rule forward the request headers whose
	// names are not a [PlainName]. Other kinds of routes always do.
	AnyHeaderNames bool `json:"anyHeaderNames,omitempty"`
	// HSTS is the Strict-Transport-Security header of an Ingress's responses over
	// HTTPS, or empty for the backend's own.
	HSTS string `json:"hsts,omitempty"`
}

// Closed is the status that a rule responds with, and the reason for it.
type Closed struct {
	Status int    `json:"status"`
	Reason string `json:"reason"`
}

// MatchType is how a value is compared.
type MatchType string

// Match types. Regular expressions are RE2.
const (
	Exact MatchType = "exact"
	// Prefix compares whole path elements.
	Prefix MatchType = "prefix"
	// Regex must match the whole value.
	Regex MatchType = "regex"
	// RegexPrefix must match the start of the path, ignoring case, as in
	// ingress-nginx.
	RegexPrefix MatchType = "regexPrefix"
)

// Match selects the requests that meet all of its conditions.
type Match struct {
	// Path is empty for any path.
	Path     string    `json:"path,omitempty"`
	PathType MatchType `json:"pathType,omitempty"`
	// GRPC takes the place of Path in a GRPCRoute.
	GRPC    *GRPCMatch   `json:"grpc,omitempty"`
	Method  string       `json:"method,omitempty"`
	Headers []FieldMatch `json:"headers,omitempty"` // names in lower case
	Query   []FieldMatch `json:"query,omitempty"`
}

// GRPCMatch selects a service and method. An empty one matches any.
type GRPCMatch struct {
	Service string `json:"service,omitempty"`
	Method  string `json:"method,omitempty"`
	Regex   bool   `json:"regex,omitempty"`
}

// FieldMatch compares a header or query parameter.
type FieldMatch struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Regex bool   `json:"regex,omitempty"`
}

// Backend is a Service port that gets a share of a rule's traffic.
type Backend struct {
	ServicePort
	Weight int32 `json:"weight"`
	// Invalid is why the reference cannot be used. Its share gets 500.
	Invalid string `json:"invalid,omitempty"`
	// HTTP2 is set if the backend speaks HTTP/2. Otherwise a gateway uses
	// HTTP/1.1, and the pods' proxy the client's version.
	HTTP2   bool        `json:"http2,omitempty"`
	TLS     *BackendTLS `json:"tls,omitempty"`
	Filters []Filter    `json:"filters,omitempty"`
}

// BackendTLS describes TLS to a backend.
type BackendTLS struct {
	// Hostname is sent as SNI. The certificate must be valid for it or, if
	// DNSNames or URIs are set, for one of those instead.
	Hostname string   `json:"hostname,omitempty"`
	DNSNames []string `json:"dnsNames,omitempty"`
	URIs     []string `json:"uris,omitempty"`
	// CAs is PEM. If it is empty, the system's are used.
	CAs string `json:"cas,omitempty"`
	// Unverified accepts any certificate, as ingress-nginx does by default.
	Unverified bool `json:"unverified,omitempty"`
}

// Retry replaces the Service's retry settings. It applies to every method.
type Retry struct {
	// Attempts is the number of retries after the first attempt.
	Attempts int           `json:"attempts"`
	Codes    []int         `json:"codes,omitempty"`
	Backoff  time.Duration `json:"backoff,omitempty"`
}

// Session keeps a client on one backend by a cookie, which the gateway sets.
type Session struct {
	Cookie   string        `json:"cookie"`
	Path     string        `json:"path,omitempty"`
	MaxAge   time.Duration `json:"maxAge,omitempty"` // 0 for a session cookie
	SameSite string        `json:"sameSite,omitempty"`
}

// Canary selects requests as ingress-nginx does: by Header, then by Cookie,
// then at random.
type Canary struct {
	// Header selects by "always" and "never", unless HeaderValue or
	// HeaderPattern is set. It is in lower case.
	Header        string `json:"header,omitempty"`
	HeaderValue   string `json:"headerValue,omitempty"`
	HeaderPattern string `json:"headerPattern,omitempty"`
	Cookie        string `json:"cookie,omitempty"`
	// Weight of every Total requests are selected.
	Weight int `json:"weight,omitempty"`
	Total  int `json:"total,omitempty"`
}

// Filter is one step of a rule. Exactly one field is set. Filters run in order,
// until one responds.
type Filter struct {
	RequestHeaders  *HeaderEdit `json:"requestHeaders,omitempty"`
	ResponseHeaders *HeaderEdit `json:"responseHeaders,omitempty"`
	Redirect        *Redirect   `json:"redirect,omitempty"`
	Rewrite         *Rewrite    `json:"rewrite,omitempty"`
	Mirror          *Mirror     `json:"mirror,omitempty"`
	CORS            *CORS       `json:"cors,omitempty"`
	Sources         *Sources    `json:"sources,omitempty"`
	RateLimit       *RateLimit  `json:"rateLimit,omitempty"`
	Auth            *Auth       `json:"auth,omitempty"`
}

// HeaderEdit changes headers, whose names are compared without case.
type HeaderEdit struct {
	Set    []Header `json:"set,omitempty"`
	Add    []Header `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
}

// Header is an HTTP header.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// PathEdit replaces the path, or the part of it that a Prefix match selected.
type PathEdit struct {
	Value  string `json:"value"`
	Prefix bool   `json:"prefix,omitempty"`
	// Captures expands $1 to $9 in Value from a regular expression match.
	Captures bool `json:"captures,omitempty"`
}

// Redirect responds with a Location. Empty fields keep the request's values,
// and the port follows Gateway API's rules.
type Redirect struct {
	Status   int       `json:"status"`
	Scheme   string    `json:"scheme,omitempty"`
	Hostname string    `json:"hostname,omitempty"`
	Port     uint16    `json:"port,omitempty"`
	Path     *PathEdit `json:"path,omitempty"`
	// URL is the whole Location, in place of the fields above.
	URL string `json:"url,omitempty"`
	// IfPlain skips the filter for requests that the client sent over HTTPS.
	IfPlain bool `json:"ifPlain,omitempty"`
}

// ToHTTPS is how an Ingress redirects plain HTTP. It must not be modified.
var ToHTTPS = &Redirect{Status: 308, Scheme: "https", IfPlain: true}

// Rewrite changes the Host and path that the backend sees.
type Rewrite struct {
	Hostname string    `json:"hostname,omitempty"`
	Path     *PathEdit `json:"path,omitempty"`
}

// Mirror copies Numerator of every Denominator requests to a backend.
type Mirror struct {
	Backend     Backend `json:"backend"`
	Numerator   int32   `json:"numerator"`
	Denominator int32   `json:"denominator"`
}

// CORS responds to preflight requests and adds CORS headers to responses. The
// lists may contain "*", and an origin's host may start with "*.".
type CORS struct {
	Origins     []string `json:"origins,omitempty"`
	Methods     []string `json:"methods,omitempty"`
	Headers     []string `json:"headers,omitempty"`
	Expose      []string `json:"expose,omitempty"`
	Credentials bool     `json:"credentials,omitempty"`
	MaxAge      int      `json:"maxAge,omitempty"` // seconds
}

// Sources responds with 403 to clients in Deny and, if it is set, not in Allow.
type Sources struct {
	Allow []netip.Prefix `json:"allow,omitempty"`
	Deny  []netip.Prefix `json:"deny,omitempty"`
}

// Admits reports whether a client passes.
func (s *Sources) Admits(a netip.Addr) bool {
	return !Contains(s.Deny, a) && (len(s.Allow) == 0 || Contains(s.Allow, a))
}

// Contains reports whether any of the CIDRs contains an address.
func Contains(cidrs []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(cidrs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// RateLimit limits each client address's requests to a route, on each node.
type RateLimit struct {
	Requests int            `json:"requests"`
	Per      time.Duration  `json:"per"`
	Burst    int            `json:"burst"`
	Status   int            `json:"status"` // of a rejected request
	Exempt   []netip.Prefix `json:"exempt,omitempty"`
}

// Auth asks another server whether to admit each request. 2xx admits it, 401
// and 403 are passed to the client, and anything else results in 500.
//
// URL and SignIn may contain $scheme, $host, $http_host, $request_uri and
// $escaped_request_uri, but URL not in its scheme or authority.
type Auth struct {
	URL string `json:"url"`
	// Backend is the Service that URL names, if it names one.
	Backend *Backend `json:"backend,omitempty"`
	// TLS has the CAs of a server that is not a Service, or Unverified. If it is
	// nil, public CAs verify the server.
	TLS    *BackendTLS `json:"tls,omitempty"`
	Method string      `json:"method,omitempty"` // GET if empty
	// SignIn is where a client is redirected instead of getting 401.
	SignIn string `json:"signIn,omitempty"`
	// ResponseHeaders are copied from the server's response to the request.
	ResponseHeaders []string `json:"responseHeaders,omitempty"`
}

// Protocol returns the transport protocol of the route's backends.
func (r *Route) Protocol() lb.Protocol {
	if r.ID.Kind == KindUDPRoute {
		return lb.UDP
	}
	return lb.TCP
}

// Backends yields every valid backend that the route sends anything to,
// including mirrors and authorization servers. It may repeat one.
func (r *Route) Backends() iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		valid := func(b *Backend) bool { return b == nil || b.Invalid != "" || yield(b) }
		ofFilters := func(filters []Filter) bool {
			for _, f := range filters {
				if f.Mirror != nil && !valid(&f.Mirror.Backend) || f.Auth != nil && !valid(f.Auth.Backend) {
					return false
				}
			}
			return true
		}
		for i := range r.Rules {
			rule := &r.Rules[i]
			if !ofFilters(rule.Filters) {
				return
			}
			for j := range rule.Backends {
				if !valid(&rule.Backends[j]) || !ofFilters(rule.Backends[j].Filters) {
					return
				}
			}
		}
	}
}
