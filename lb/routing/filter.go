package routing

import "time"

// Filter is one step of a rule. Exactly one field is set. Filters run in order,
// until one responds.
//
// A proxy responds with 500 to a filter that it does not know, but ignores a
// field that it does not know. So a new restriction needs a filter of its own.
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

	ExternalAuth      *ExternalAuth      `json:"externalAuth,omitempty"`
	BasicAuth         *BasicAuth         `json:"basicAuth,omitempty"`
	JWT               *JWT               `json:"jwt,omitempty"`
	ClientCertificate *ClientCertificate `json:"clientCertificate,omitempty"`
	ConnectionLimit   *ConnectionLimit   `json:"connectionLimit,omitempty"`

	Respond     *Respond     `json:"respond,omitempty"`
	ErrorPages  *ErrorPages  `json:"errorPages,omitempty"`
	Transfer    *Transfer    `json:"transfer,omitempty"`
	HSTS        *HSTS        `json:"hsts,omitempty"`
	RequestID   *RequestID   `json:"requestID,omitempty"`
	Compression *Compression `json:"compression,omitempty"`

	// ServiceFilters makes the rule fail while that port's [Route.Filters] are
	// missing. Package publish adds it, and translators do not.
	ServiceFilters *ServicePort `json:"serviceFilters,omitempty"`
}

// Restricts reports whether the filter keeps some requests from the backend on
// purpose, so that traffic must not bypass it. An unknown filter may.
func (f *Filter) Restricts() bool {
	return f.Sources != nil || f.RateLimit != nil || f.Auth != nil || f.ExternalAuth != nil || f.BasicAuth != nil ||
		f.JWT != nil || f.ClientCertificate != nil || f.ConnectionLimit != nil || f.Respond != nil || *f == Filter{}
}

// HeaderEdit changes headers, whose names are compared without case.
type HeaderEdit struct {
	Set    []Header `json:"set,omitempty"`
	Add    []Header `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
	// IfAbsent adds headers that the message lacks, and IfPresent replaces those
	// that it has. They apply after Remove, and cannot have variables.
	IfAbsent  []Header `json:"ifAbsent,omitempty"`
	IfPresent []Header `json:"ifPresent,omitempty"`
	// Variables expands [Variables] in the values. As in nginx, a header whose
	// value is then empty is not sent.
	Variables bool `json:"variables,omitempty"`
	// IfSuccessful limits a response's edit to a backend's successes and redirects.
	IfSuccessful bool `json:"ifSuccessful,omitempty"`
}

// Conditional reports whether the edit depends on the headers of the message.
func (h *HeaderEdit) Conditional() bool { return len(h.IfAbsent)+len(h.IfPresent) > 0 }

// Header is an HTTP header.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// PathEdit replaces the path, or the part of it that a Prefix or StringPrefix
// match selected.
type PathEdit struct {
	Value  string `json:"value"`
	Prefix bool   `json:"prefix,omitempty"`
	// Captures expands $1 to $9 in Value from a regular expression match.
	Captures bool `json:"captures,omitempty"`
	// Pattern, if set, is an RE2 expression. Value replaces each of its matches in
	// the path, with $1 to $9 expanded, as Envoy's regex_rewrite does.
	Pattern string `json:"pattern,omitempty"`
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
	// Shadow appends "-shadow" to the name in the copy's Host, as Envoy does.
	Shadow bool `json:"shadow,omitempty"`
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

// Respond answers a request without a backend.
type Respond struct {
	Status      int    `json:"status"`
	ContentType string `json:"contentType,omitempty"`
	Body        string `json:"body,omitempty"`
	// Closed is set if the response stands in for an access control that cannot be
	// enforced, and says why. Clients do not see it.
	Closed string `json:"closed,omitempty"`
}

// MaxPage is the size limit of a body in [Respond] and [ErrorPage], in bytes.
const MaxPage = 64 << 10

// ErrorPages replaces the bodies of error responses. Like Transfer, HSTS,
// RequestID and Compression, it takes effect even if an earlier filter responds,
// and a later one of its type replaces it.
type ErrorPages struct {
	Pages []ErrorPage `json:"pages"`
}

// ErrorPage is the body for some statuses.
type ErrorPage struct {
	Statuses    []int  `json:"statuses"`
	ContentType string `json:"contentType,omitempty"`
	Body        string `json:"body"`
	// Backends also replaces the backends' responses, not only the proxy's own.
	Backends bool `json:"backends,omitempty"`
}

// Transfer limits a request's body, and how slowly a client may send or read.
type Transfer struct {
	// MaxBody is in bytes, and 0 for any. The lowest limit of a request applies.
	MaxBody int64 `json:"maxBody,omitempty"`
	// MinRate is in bytes per second of waiting for the client, and 0 keeps that of
	// an earlier filter. It is enforced once the wait has exceeded Grace, or else 5 s.
	MinRate int64         `json:"minRate,omitempty"`
	Grace   time.Duration `json:"grace,omitempty"`
}

// HSTS sets Strict-Transport-Security on responses over HTTPS.
type HSTS struct {
	Value string `json:"value"`
}

// RequestID gives each request a random ID in a header.
type RequestID struct {
	Header string `json:"header"` // in lower case
	// Replace ignores an ID that the client sent.
	Replace bool `json:"replace,omitempty"`
	// Respond also returns the ID to the client.
	Respond bool `json:"respond,omitempty"`
}

// Compression compresses the responses that a backend has not compressed.
type Compression struct {
	// Encodings are "zstd" and "gzip", the preferred one first. Empty turns off an
	// earlier filter's compression.
	Encodings []string `json:"encodings,omitempty"`
	// Types are media types or "TYPE/*". Empty selects the common text formats.
	Types []string `json:"types,omitempty"`
	// MinSize is the shortest Content-Length to compress.
	MinSize int64 `json:"minSize,omitempty"`
}
