package routing

import "time"

// Balancing is how one route chooses among a Service's endpoints. Zero fields
// keep what the Service's annotations say.
type Balancing struct {
	// Name separates state. A route's backends share ejections and limits if they
	// have the same Service port and an equal Balancing.
	Name string `json:"name,omitempty"`
	// Algorithm is a value of service.cilium.io/lb-l7-algorithm.
	Algorithm      string        `json:"algorithm,omitempty"`
	ConnectTimeout time.Duration `json:"connectTimeout,omitempty"`
	Outliers       *Outliers     `json:"outliers,omitempty"`
	// MaxRequests limits the requests in progress to all endpoints, and MaxRetries
	// the retries among them, in each proxy. More requests get 503.
	MaxRequests int `json:"maxRequests,omitempty"`
	MaxRetries  int `json:"maxRetries,omitempty"`
}

// Outliers ejects an endpoint after consecutive failures. A count of 0 ignores
// that kind of failure.
type Outliers struct {
	// Errors counts 5xx responses, GatewayErrors only 502 to 504, and LocalErrors
	// timeouts and connection errors. Unless SplitLocal is set, those also count
	// as the other two.
	Errors        int  `json:"errors,omitempty"`
	GatewayErrors int  `json:"gatewayErrors,omitempty"`
	LocalErrors   int  `json:"localErrors,omitempty"`
	SplitLocal    bool `json:"splitLocal,omitempty"`
	// An ejection lasts Base times the number of recent ones, up to Max.
	Base time.Duration `json:"base"`
	Max  time.Duration `json:"max"`
	// Interval is the time in service after which one ejection is no longer
	// recent, or 0 for 10 s.
	Interval time.Duration `json:"interval,omitempty"`
	// MaxPercent of the endpoints may be ejected at once. With AtLeastOne, one may
	// be even if that is more.
	MaxPercent int  `json:"maxPercent"`
	AtLeastOne bool `json:"atLeastOne,omitempty"`
}

// HashSource is one input of a consistent hash. One of its first four fields is
// set. A request without any of the inputs goes to a random endpoint.
type HashSource struct {
	Header string `json:"header,omitempty"` // as in [FieldMatch]
	Cookie string `json:"cookie,omitempty"`
	Query  string `json:"query,omitempty"`
	Source bool   `json:"source,omitempty"`
	// CookieTTL, if set, creates a missing cookie. 0 makes it a session cookie.
	CookieTTL  *time.Duration `json:"cookieTTL,omitempty"`
	CookiePath string         `json:"cookiePath,omitempty"`
	// Terminal skips the later inputs if there is a hash by now.
	Terminal bool `json:"terminal,omitempty"`
}
