package routepolicy

import (
	"encoding/json"

	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// The fields of these types are described in internal/kinds/crds.

// Spec is what a policy asks for.
type Spec struct {
	TargetRefs []TargetRef `json:"targetRefs"`

	SourceRanges      *SourceRanges      `json:"sourceRanges"`
	RateLimits        []RateLimit        `json:"rateLimits"`
	ConnectionLimit   *ConnectionLimit   `json:"connectionLimit"`
	ClientCertificate *ClientCertificate `json:"clientCertificate"`
	BasicAuth         *BasicAuth         `json:"basicAuth"`
	JWT               *JWT               `json:"jwt"`
	ForwardAuth       *ForwardAuth       `json:"forwardAuth"`
	ExternalAuth      *ExternalAuth      `json:"externalAuth"`
	DirectResponse    *DirectResponse    `json:"directResponse"`

	// DirectClients select pods as the peers of a NetworkPolicy do.
	DirectClients []json.RawMessage `json:"directClients"`

	Settings
}

// Settings are the fields that keep no client out, so that an invalid one can be
// ignored.
type Settings struct {
	MaxBodySize     *Size            `json:"maxBodySize"`
	MinTransferRate *MinTransferRate `json:"minTransferRate"`
	ErrorPages      []ErrorPage      `json:"errorPages"`
	HSTS            *HSTS            `json:"hsts"`
	RequestID       *RequestID       `json:"requestID"`
	Compression     *Compression     `json:"compression"`
}

// Size is a number of bytes, with an optional suffix such as Mi.
type Size = intstr.IntOrString

// TargetRef names an object in the policy's namespace, or a section of it.
type TargetRef struct {
	Group       *string `json:"group"`
	Kind        string  `json:"kind"`
	Name        string  `json:"name"`
	SectionName string  `json:"sectionName"`
}

// Ref names a Secret or ConfigMap.
type Ref struct {
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
}

// CARef names a ConfigMap or Secret with CA certificates.
type CARef struct {
	Group string `json:"group"`
	Kind  string `json:"kind"`
	Ref
}

// SourceRanges selects clients by address.
type SourceRanges struct {
	Allow []string `json:"allow"`
	Deny  []string `json:"deny"`
}

// RateLimit is a token bucket.
type RateLimit struct {
	Requests int32    `json:"requests"`
	Per      string   `json:"per"`
	Burst    *int32   `json:"burst"`
	By       string   `json:"by"`
	Header   string   `json:"header"`
	Exempt   []string `json:"exempt"`
	Status   int      `json:"status"`
}

// ConnectionLimit limits what one client has open.
type ConnectionLimit struct {
	Connections int32    `json:"connections"`
	Requests    int32    `json:"requests"`
	Exempt      []string `json:"exempt"`
	Status      int      `json:"status"`
}

// ClientCertificate requires mTLS.
type ClientCertificate struct {
	CACertificateRefs []CARef  `json:"caCertificateRefs"`
	SubjectAltNames   []string `json:"subjectAltNames"`
	Subject           string   `json:"subject"`
	MaxDepth          *int     `json:"maxDepth"`
	Optional          bool     `json:"optional"`
}

// BasicAuth requires a user name and password.
type BasicAuth struct {
	SecretRef          Ref    `json:"secretRef"`
	Realm              string `json:"realm"`
	UserHeader         string `json:"userHeader"`
	ForwardCredentials bool   `json:"forwardCredentials"`
	PassPreflights     bool   `json:"passPreflights"`
}

// JWT requires a token of one of the providers.
type JWT struct {
	Providers      []JWTProvider `json:"providers"`
	Optional       bool          `json:"optional"`
	PassPreflights bool          `json:"passPreflights"`
}

// JWTProvider is an issuer of tokens.
type JWTProvider struct {
	Issuer         string              `json:"issuer"`
	Audiences      []string            `json:"audiences"`
	JWKS           JWKS                `json:"jwks"`
	From           []TokenSource       `json:"from"`
	RequireClaims  map[string][]string `json:"requireClaims"`
	ClaimToHeaders []ClaimToHeader     `json:"claimToHeaders"`
	ForwardToken   bool                `json:"forwardToken"`
}

// JWKS is where a provider's public keys are.
type JWKS struct {
	URL               string  `json:"url"`
	CACertificateRefs []CARef `json:"caCertificateRefs"`
	Inline            string  `json:"inline"`
	ConfigMapRef      *Ref    `json:"configMapRef"`
}

// TokenSource is where a request may have its token.
type TokenSource struct {
	Header string `json:"header"`
	Prefix string `json:"prefix"`
	Cookie string `json:"cookie"`
	Query  string `json:"query"`
}

// ClaimToHeader passes a claim to the backend.
type ClaimToHeader struct {
	Claim  string `json:"claim"`
	Header string `json:"header"`
}

// ForwardAuth asks a server at a fixed URL, as nginx's auth_request does.
type ForwardAuth struct {
	URL               string   `json:"url"`
	Method            string   `json:"method"`
	SignInURL         string   `json:"signInURL"`
	ResponseHeaders   []string `json:"responseHeaders"`
	CACertificateRefs []CARef  `json:"caCertificateRefs"`
}

// ExternalAuth is a superset of Gateway API's filter of that name.
type ExternalAuth struct {
	Protocol      string                           `json:"protocol"`
	BackendRef    gatewayv1.BackendObjectReference `json:"backendRef"`
	HTTP          *gatewayv1.HTTPAuthConfig        `json:"http"`
	GRPC          *GRPCAuth                        `json:"grpc"`
	ForwardBody   *ForwardBody                     `json:"forwardBody"`
	Timeout       string                           `json:"timeout"`
	FailureStatus int                              `json:"failureStatus"`
}

// ForwardBody sends the request's body to the authorization server too.
type ForwardBody struct {
	MaxSize uint16 `json:"maxSize,omitempty"`
}

// GRPCAuth configures ext_authz over gRPC.
type GRPCAuth struct {
	AllowedHeaders []string          `json:"allowedHeaders"`
	Context        map[string]string `json:"context"`
}

// Page is the body of a response.
type Page struct {
	ContentType string   `json:"contentType"`
	Body        string   `json:"body"`
	BodyFrom    *PageRef `json:"bodyFrom"`
}

// PageRef names an entry of a ConfigMap.
type PageRef struct {
	Ref
	Key string `json:"key"`
}

// DirectResponse responds in place of the backends.
type DirectResponse struct {
	Status int `json:"status"`
	Page
}

// MinTransferRate ends the requests of slow clients.
type MinTransferRate struct {
	BytesPerSecond Size   `json:"bytesPerSecond"`
	GracePeriod    string `json:"gracePeriod"`
}

// ErrorPage is the body for some statuses.
type ErrorPage struct {
	Statuses []int `json:"statuses"`
	Page
	IncludeBackends bool `json:"includeBackends"`
}

// HSTS sets Strict-Transport-Security.
type HSTS struct {
	MaxAge            string `json:"maxAge"`
	IncludeSubDomains bool   `json:"includeSubDomains"`
	Preload           bool   `json:"preload"`
}

// RequestID gives each request an ID.
type RequestID struct {
	Header  string `json:"header"`
	Replace bool   `json:"replace"`
	Respond bool   `json:"respond"`
}

// Compression compresses responses.
type Compression struct {
	Disabled  bool     `json:"disabled"`
	Encodings []string `json:"encodings"`
	Types     []string `json:"types"`
	MinSize   *Size    `json:"minSize"`
}
