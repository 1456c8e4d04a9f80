package lb

import "time"

// L7Algorithm is the load-balancing algorithm of an L7 service.
type L7Algorithm string

const (
	RoundRobin   L7Algorithm = "round_robin"
	LeastRequest L7Algorithm = "least_request"
	Random       L7Algorithm = "random"
	// Hashed is Maglev hashing, selected by L7Options.HashHeader or HashCookie.
	Hashed L7Algorithm = "hash"
)

// AffinityNearest prefers the cluster with the lowest RTT.
const AffinityNearest Affinity = "nearest"

// HealthKind is the protocol of an active health check.
type HealthKind string

const (
	HealthNone HealthKind = ""
	HealthHTTP HealthKind = "http" // GET HealthCheck.Path returns 2xx or 3xx
	HealthGRPC HealthKind = "grpc" // grpc.health.v1.Health/Check of HealthCheck.Service returns SERVING
	HealthTCP  HealthKind = "tcp"  // a connection is accepted
)

// HealthCheck configures active health checks of a service's backends.
type HealthCheck struct {
	Kind     HealthKind    `json:"kind,omitempty"`
	Path     string        `json:"path,omitempty"`
	Service  string        `json:"service,omitempty"`
	Interval time.Duration `json:"interval,omitempty"` // nanoseconds
	Timeout  time.Duration `json:"timeout,omitempty"`  // nanoseconds
	// FixedTimeout marks a Timeout that equals the default but was configured.
	// See [HealthCheck.TimeoutAt].
	FixedTimeout bool `json:"fixedTimeout,omitempty"`
}

// ClusterWeight is a cluster's relative share of a service's requests.
type ClusterWeight struct {
	Cluster string `json:"cluster"`
	Weight  int    `json:"weight"`
}

// L7Options holds a service's L7 settings, parsed from its annotations with
// defaults applied.
type L7Options struct {
	Algorithm L7Algorithm `json:"algorithm"`
	// HashHeader or HashCookie names the hash input if Algorithm is Hashed.
	HashHeader string   `json:"hashHeader,omitempty"`
	HashCookie string   `json:"hashCookie,omitempty"`
	Affinity   Affinity `json:"affinity"`
	// Weights is sorted by cluster name. Unlisted clusters receive traffic only
	// if no listed cluster has a healthy backend.
	Weights []ClusterWeight `json:"weights,omitempty"`
	// Failover lists clusters in priority order; unlisted ones come last. It is
	// mutually exclusive with Weights.
	Failover []string    `json:"failover,omitempty"`
	Health   HealthCheck `json:"health,omitzero"`
	// Retries is the maximum number of retries per request. RetryBudget limits
	// retries to a percentage of all requests.
	Retries     int `json:"retries"`
	RetryBudget int `json:"retryBudget"`
	// RetryUnavailable allows retrying gRPC calls that a backend fails with
	// UNAVAILABLE. It is opt-in because the handler may already have run.
	RetryUnavailable bool `json:"retryUnavailable,omitempty"`
	// TryTimeout limits each attempt's wait for the start of the response, and
	// Timeout the whole request. Both are in nanoseconds; 0 means no limit.
	TryTimeout time.Duration `json:"tryTimeout,omitempty"`
	Timeout    time.Duration `json:"timeout,omitempty"`
	// IdleTimeout limits inactivity in an HTTP/1 request once its body or
	// response has started, or after an upgrade. It is in nanoseconds; 0 means no
	// limit.
	IdleTimeout time.Duration `json:"idleTimeout,omitempty"`
	// MaxConnections limits connections to one backend, and MaxPending the
	// requests waiting for such a connection. Both apply per proxy.
	MaxConnections int `json:"maxConnections"`
	MaxPending     int `json:"maxPending"`
	// OutlierFailures consecutive failures eject a backend for EjectFor, and
	// longer on each repeat; 0 disables ejection. At most MaxEjected percent of
	// the backends are ejected.
	OutlierFailures int           `json:"outlierFailures"`
	EjectFor        time.Duration `json:"ejectFor"` // nanoseconds
	MaxEjected      int           `json:"maxEjected"`
	// SlowStart is the time in nanoseconds over which a new backend ramps up from
	// a tenth to its full share; 0 disables it.
	SlowStart time.Duration `json:"slowStart,omitempty"`
	// DeadTimeout is [AnnotationDeadTimeout] in nanoseconds; 0 means never.
	DeadTimeout time.Duration `json:"deadTimeout,omitempty"`
}

// DefaultL7Options returns the options of a service annotated only with "lb-l7:
// enabled".
func DefaultL7Options() L7Options {
	return L7Options{
		Algorithm: RoundRobin, Affinity: AffinityNone,
		Retries: 2, RetryBudget: 20,
		MaxConnections: 16384, MaxPending: 1024,
		OutlierFailures: 5, EjectFor: 10 * time.Second, MaxEjected: 50,
		DeadTimeout: DefaultDeadTimeout,
	}
}

// AppProtocol is a port's application protocol, derived from
// Service.spec.ports[].appProtocol.
type AppProtocol string

const (
	AppUnknown AppProtocol = ""      // detected from the client's first bytes
	AppHTTP    AppProtocol = "http"  // HTTP/1 or HTTP/2 with prior knowledge, matching the client
	AppHTTP1   AppProtocol = "http1" // HTTP/1 only, for any client: kubernetes.io/ws, causeway.io/http1
	AppHTTP2   AppProtocol = "h2c"   // HTTP/2 only: kubernetes.io/h2c, grpc, http2
	AppTCP     AppProtocol = "tcp"   // opaque: tcp, https, tls, kubernetes.io/wss, …
)

// Route is a desired row of the routes table: the L7 configuration of one
// service port.
type Route struct {
	Port PortKey `json:"port"`
	// Number is the service port number, for display.
	Number  uint16      `json:"number"`
	App     AppProtocol `json:"appProtocol,omitempty"`
	Options L7Options   `json:"options"`
	// Restricted means that a gateway row has an access control for the port. A
	// proxy must not serve the port without that row.
	Restricted bool `json:"restricted,omitempty"`
}
