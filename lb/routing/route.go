package routing

import (
	"time"

	"causeway/internal/l4"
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

	// Ordered selects a virtual host by [Rule.Domains], and then the first of its
	// rules that matches, as Envoy does. Such a route is the only one of its ports.
	Ordered bool `json:"ordered,omitempty"`
	// AllFrontends also applies the route to its Services' node ports, load
	// balancer IPs and external IPs.
	AllFrontends bool `json:"allFrontends,omitempty"`
	// KeepForwarded leaves X-Forwarded-For as a client in the mesh sent it.
	KeepForwarded bool `json:"keepForwarded,omitempty"`
	// Filters belong to the Service ports in Parents, in a row without Rules. They
	// run before any rule's for each request to such a port, and for each request
	// that a rule of a gateway or of another Service sends there.
	Filters []Filter `json:"filters,omitempty"`
	// Guards are in a row of their own, which has no Parents.
	Guards []Guard `json:"guards,omitempty"`
	// PodGuards are for those of [Route.AuthenticatedPorts] that a local Service has.
	PodGuards []PodGuard `json:"podGuards,omitempty"`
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
func (p ServicePort) Key(protocol l4.Protocol, family lb.Family) lb.PortKey {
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
	// Domains is the virtual host of an Ordered route's rule, in lower case: names
	// with an optional port, "*SUFFIX", "PREFIX*" or "*". Empty means "*".
	Domains []string `json:"domains,omitempty"`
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
	// HeaderTimeout limits each attempt's wait for the response to begin, or is 0.
	HeaderTimeout time.Duration `json:"headerTimeout,omitempty"`
	// ResponseTimeout limits the time from the end of the request to the end of the response,
	// across all attempts, or is 0.
	ResponseTimeout time.Duration `json:"responseTimeout,omitempty"`
	// Hash lists what consistent hashing selects an endpoint by, unless there is a
	// Session or the backend's Balancing names another algorithm.
	Hash []HashSource `json:"hash,omitempty"`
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
	// Guards is set if the rule has an access control, which closing it upholds.
	Guards bool `json:"guards,omitempty"`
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
	// Balancing overrides the Service's annotations.
	Balancing *Balancing `json:"balancing,omitempty"`
	// External is the HOST:PORT of an ExternalName Service. It replaces endpoints.
	External string `json:"external,omitempty"`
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
	// AnyName accepts a certificate from the CAs whatever its names are, as Envoy
	// does by default.
	AnyName bool `json:"anyName,omitempty"`
	// ClientCertificate is presented in place of the Gateway's.
	ClientCertificate ID `json:"clientCertificate,omitzero"`
}

// Retry replaces the Service's retry settings. It applies to every method.
type Retry struct {
	// Attempts is the number of retries after the first attempt.
	Attempts int           `json:"attempts"`
	Codes    []int         `json:"codes,omitempty"`
	Backoff  time.Duration `json:"backoff,omitempty"`
	// OnlyIdempotent keeps other requests from being repeated after a broken connection
	// or a timeout, once they are sent. It does not affect Codes.
	OnlyIdempotent bool `json:"onlyIdempotent,omitempty"`
}

// Session keeps a client on one endpoint by a cookie, which the proxy sets.
type Session struct {
	Cookie   string        `json:"cookie"`
	Path     string        `json:"path,omitempty"`
	MaxAge   time.Duration `json:"maxAge,omitempty"` // 0 for a session cookie
	SameSite string        `json:"sameSite,omitempty"`
	Domain   string        `json:"domain,omitempty"`
	// Secure also sets that attribute in responses over plain HTTP.
	Secure bool `json:"secure,omitempty"`
	// InHeader uses a header named Cookie in place of a cookie.
	InHeader bool `json:"inHeader,omitempty"`
	// Lifetime ends a session that long after its start, or is 0.
	Lifetime time.Duration `json:"lifetime,omitempty"`
	// Balanced keeps the Service, but selects the endpoint by consistent hashing,
	// so that new endpoints take over some sessions.
	Balanced bool `json:"balanced,omitempty"`
	// KeepOnFailure keeps a session's endpoint when a retry has used another.
	KeepOnFailure bool `json:"keepOnFailure,omitempty"`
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
	// IgnoresSession starts no session for the requests that the canary takes.
	IgnoresSession bool `json:"ignoresSession,omitempty"`
}

// Protocol returns the transport protocol of the route's backends.
func (r *Route) Protocol() l4.Protocol {
	if r.ID.Kind == KindUDPRoute {
		return l4.UDP
	}
	return l4.TCP
}
