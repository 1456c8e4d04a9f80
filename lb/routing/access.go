package routing

import (
	"net/netip"
	"slices"
	"time"
)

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

// RateLimit limits each client address's requests to a route, on each node. Burst
// is as in nginx: the number of requests beyond the first that may arrive at once.
type RateLimit struct {
	Requests int            `json:"requests"`
	Per      time.Duration  `json:"per"`
	Burst    int            `json:"burst"`
	Status   int            `json:"status"` // of a rejected request
	Exempt   []netip.Prefix `json:"exempt,omitempty"`
	// Bucket names the counters. Filters with the same name share them, and those
	// without one share their route's.
	Bucket string `json:"bucket,omitempty"`
	// Shared counts all clients together, as Envoy's local_ratelimit does.
	Shared bool `json:"shared,omitempty"`
	// Header, in lower case, counts by that header's value instead of by address.
	// Requests without it count by address.
	Header string `json:"header,omitempty"`
	// ResponseHeaders are added to a rejection.
	ResponseHeaders []Header `json:"responseHeaders,omitempty"`
}

// ConnectionLimit limits what one client address has open, on each node. Either
// limit may be 0 for none.
type ConnectionLimit struct {
	// Connections counts those that have sent a request through this filter, until
	// they close. A request on one more is rejected, and that connection closed.
	Connections int `json:"connections,omitempty"`
	// Requests counts those in progress, as nginx's limit_conn does.
	Requests int `json:"requests,omitempty"`
	// Status, Exempt and Bucket are as in [RateLimit].
	Status int            `json:"status"`
	Exempt []netip.Prefix `json:"exempt,omitempty"`
	Bucket string         `json:"bucket,omitempty"`
}

// ClientCertificate admits only clients with a certificate from one of the CAs.
// A listener asks for one in the handshakes of the hosts that have this filter.
// It is verified for each request, so a connection for another host gains nothing.
type ClientCertificate struct {
	CAs string `json:"cas"`           // PEM
	CRL string `json:"crl,omitempty"` // PEM
	// Depth is the most intermediate CAs in a chain, or nil for any number.
	Depth *int `json:"depth,omitempty"`
	// Optional admits clients without a certificate, and AnyIssuer also those with
	// one that cannot be verified.
	Optional  bool `json:"optional,omitempty"`
	AnyIssuer bool `json:"anyIssuer,omitempty"`
	// Subject is an RE2 expression that must occur in the subject's DN, and SANs
	// are DNS names and URIs of which the certificate must have one.
	Subject string   `json:"subject,omitempty"`
	SANs    []string `json:"sans,omitempty"`
	// ErrorPage is where a rejected client is redirected.
	ErrorPage string `json:"errorPage,omitempty"`
	// Nginx sends ingress-nginx's Ssl-Client-* headers and statuses, with the
	// certificate itself if Forward is set. Otherwise backends get Client-Cert.
	Nginx   bool `json:"nginx,omitempty"`
	Forward bool `json:"forward,omitempty"`
}
