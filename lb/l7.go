package lb

import "time"

// L7Algorithm is the load-balancing algorithm of an L7 service.
type L7Algorithm string

const (
	RoundRobin   L7Algorithm = "round_robin"
	LeastRequest L7Algorithm = "least_request"
	Random       L7Algorithm = "random"
	// LeastLatency keeps requests in the nearest cluster while no other is faster.
	LeastLatency L7Algorithm = "least_latency"
	// Hashed is Maglev hashing, selected by L7Options.HashHeader, HashCookie or HashClient.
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
	// Readiness completes the counts of the port's targets.
	Readiness []Readiness `json:"readiness,omitempty"`
	// Excluded is as in [Frontend].
	Excluded ClusterSet `json:"excluded,omitempty"`
	// Restricted means that a gateway row has an access control for the port. A
	// proxy must not serve the port without that row.
	Restricted bool `json:"restricted,omitempty"`
	// Authenticated means that the access control asks who the client is. The port's pods then
	// admit only the connections that a proxy marks as checked.
	Authenticated bool `json:"authenticated,omitempty"`
	// Draining is as in [Frontend]. The proxy asks HTTP clients to reconnect.
	Draining bool `json:"draining,omitempty"`
}
