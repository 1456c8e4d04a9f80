package routing

import "time"

// Auth asks another server whether to admit each request. 2xx admits it, 401
// and 403 are passed to the client, and anything else results in 500.
//
// URL, SignIn and the values of Headers may contain [Variables], but URL not in
// its scheme or authority.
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
	// RenamedHeaders are also copied. Name is the request's header, and Value the
	// name of the server's.
	RenamedHeaders []Header `json:"renamedHeaders,omitempty"`
	// Headers are set in the request to the server, after the proxy's own. An
	// empty value removes one. They may include Host.
	Headers []Header `json:"headers,omitempty"`
	// AlwaysSetCookie also passes the server's cookies on with 401 and 403.
	AlwaysSetCookie bool `json:"alwaysSetCookie,omitempty"`
	// RelayRedirects passes the server's redirects to the client, instead of 500.
	RelayRedirects bool `json:"relayRedirects,omitempty"`
}

// ExternalAuth asks a Service whether to admit each request, with Envoy's
// ext_authz protocol. Unlike with [Auth], a denial is passed on to the client.
type ExternalAuth struct {
	Backend Backend `json:"backend"`
	GRPC    bool    `json:"grpc,omitempty"`
	// PathPrefix goes before the request's path, over HTTP.
	PathPrefix string `json:"pathPrefix,omitempty"`
	// RequestHeaders selects the client's headers that the server gets. Over HTTP
	// it always gets Host and Authorization, and over gRPC empty selects all.
	RequestHeaders []NameMatch `json:"requestHeaders,omitempty"`
	// AddHeaders are set in the check request, or in its metadata over gRPC.
	AddHeaders []Header `json:"addHeaders,omitempty"`
	// VariableHeaders are AddHeaders with [Variables]. One that expands to nothing is
	// not sent, even if the client has sent it.
	VariableHeaders []Header `json:"variableHeaders,omitempty"`
	// Over HTTP, these select the server's response headers for the backend, for a
	// denied client (all if empty), and for an admitted client.
	BackendHeaders  []NameMatch `json:"backendHeaders,omitempty"`
	DeniedHeaders   []NameMatch `json:"deniedHeaders,omitempty"`
	AdmittedHeaders []NameMatch `json:"admittedHeaders,omitempty"`
	// Context is the context_extensions of a gRPC check.
	Context map[string]string `json:"context,omitempty"`
	// MaxBody is how much of the body the server gets. A longer one results in
	// 413, unless PartialBody is set.
	MaxBody     int  `json:"maxBody,omitempty"`
	PartialBody bool `json:"partialBody,omitempty"`
	// Timeout is 0 for the default. The RTT to a distant server is added.
	Timeout time.Duration `json:"timeout,omitempty"`
	// FailureStatus is the response while the server fails, or 0 for 403.
	FailureStatus int `json:"failureStatus,omitempty"`
}

// NameMatch selects header names in lower case, by Exact, StringPrefix or Regex.
type NameMatch struct {
	Type  MatchType `json:"type"`
	Value string    `json:"value"`
}

// BasicAuth requires a user name and password (RFC 7617).
type BasicAuth struct {
	// Users identifies a row of password hashes. While it is missing, requests
	// get 503.
	Users ID     `json:"users"`
	Realm string `json:"realm,omitempty"`
	// UserHeader, in lower case, gets the user's name for the backend.
	UserHeader string `json:"userHeader,omitempty"`
	// Forward keeps the Authorization header for the backend.
	Forward bool `json:"forward,omitempty"`
	// PassPreflights admits CORS preflights without credentials.
	PassPreflights bool `json:"passPreflights,omitempty"`
}

// JWT requires a token that one of the providers has signed.
type JWT struct {
	Providers []JWTProvider `json:"providers"`
	// Optional admits requests without a token, but not those with an invalid one.
	Optional bool `json:"optional,omitempty"`
	// PassPreflights admits CORS preflights without credentials.
	PassPreflights bool `json:"passPreflights,omitempty"`
}

// JWTProvider is an issuer of tokens.
type JWTProvider struct {
	Issuer string `json:"issuer"`
	// Audiences are those of which a token needs one. Empty accepts any.
	Audiences []string `json:"audiences,omitempty"`
	// Expires rejects a token without the claim exp.
	Expires bool `json:"expires,omitempty"`
	// Keys is a JWKS with only public keys. If it is empty, it is fetched from URL.
	// Backend and TLS are as in [Auth].
	Keys    string      `json:"keys,omitempty"`
	URL     string      `json:"url,omitempty"`
	Backend *Backend    `json:"backend,omitempty"`
	TLS     *BackendTLS `json:"tls,omitempty"`
	// Policy is the object that has URL, for reports of failed fetches.
	Policy ID `json:"policy,omitzero"`
	// From lists where a token may be. Empty means "Authorization: Bearer".
	From []TokenSource `json:"from,omitempty"`
	// Require maps a claim to the values of which it must be or contain one.
	// Other tokens get 403.
	Require map[string][]string `json:"require,omitempty"`
	// ClaimHeaders maps a header, in lower case, to the claim that the backend
	// gets in it. The client's own header of that name is removed.
	ClaimHeaders map[string]string `json:"claimHeaders,omitempty"`
	// Forward keeps the token's header for the backend.
	Forward bool `json:"forward,omitempty"`
}

// TokenSource is a header with an optional prefix, a cookie or a query parameter.
type TokenSource struct {
	Header string `json:"header,omitempty"` // in lower case
	Prefix string `json:"prefix,omitempty"`
	Cookie string `json:"cookie,omitempty"`
	Query  string `json:"query,omitempty"`
}
