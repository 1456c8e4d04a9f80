// Package l7 implements the per-node L7 proxy, which balances requests instead
// of connections. It runs as a separate process, is configured by the node's
// agent, and keeps running without it.
package l7

import (
	"context"
	"log/slog"
	"net"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
)

// Config configures a proxy.
type Config struct {
	// Listeners must be open; Run closes them. A connection's destination address
	// identifies its service.
	Listeners []net.Listener
	// Agent is the Unix socket of the local API that streams the desired state.
	// Alternatively, File supplies the same stream as JSON lines.
	Agent string
	File  string
	// Standalone listens on each frontend's address and port, for use without an
	// agent that passes in listeners.
	Standalone bool
	// Gateway serves Gateways and Ingresses instead of Services.
	Gateway bool
	// Confine, if set, drops privileges. It is called once the admin sockets are
	// open, before any state or connection is read.
	Confine func() error
	// KeysUser, if not 0, is the user that a proxy running as root switches to
	// before it accepts keys for TLS inspection.
	KeysUser int
	// DialOnward, if set, connects to the server of a connection that a policy has
	// redirected. It is for tests and benchmarks, which have no datapath.
	DialOnward func(ctx context.Context, network string) (net.Conn, error)
	// Admin is the Unix socket of the admin API (admin.go). Empty disables it.
	Admin  string
	Limits exchange.Limits
	// DrainTime limits how long connections may last after POST /v1/drain, and
	// StopTime after ctx is canceled (SIGTERM). Zero selects the default.
	DrainTime, StopTime time.Duration
	// AccessLog is the percentage of requests to log.
	AccessLog float64
	// AccessLogJSON keeps those requests for state.AccessLogPath instead of
	// writing them to Log.
	AccessLogJSON bool
	// OTLP is the gRPC address of the trace collector: "http://HOST:PORT",
	// "https://…", or HOST:PORT without TLS. Empty disables tracing.
	OTLP string
	// OTLPCAFile has the CAs of an https collector. Empty selects the public ones.
	OTLPCAFile string
	// TracePercent is the sampling percentage for requests without a traceparent
	// header. Other requests follow that header's sampled flag.
	TracePercent float64
	// OpenMaps opens the BPF policy maps. It is nil if there are none.
	OpenMaps func(dir string) (gate.Kernel, error)
	// OpenPods opens the datapath's list of local pods. It may be nil.
	OpenPods func(dir string) (LocalPods, error)
	// Version is the binary's version, reported in ProxyStatus.
	Version string
	// Release is the version for people, which spans have.
	Release string
	Log     *slog.Logger

	// admin has the admin sockets if they were opened before root was dropped.
	admin *adminSockets
}

const (
	// DefaultDrainTime is generous to long-lived streams. The replacement proxy
	// serves new connections in the meantime.
	DefaultDrainTime = time.Hour
	// DefaultStopTime matches Kubernetes' default termination grace period.
	DefaultStopTime = 30 * time.Second
)

func (cfg *Config) defaults() {
	if cfg.DrainTime == 0 {
		cfg.DrainTime = DefaultDrainTime
	}
	if cfg.StopTime == 0 {
		cfg.StopTime = DefaultStopTime
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
}

// Run runs the proxy. It drains and returns when ctx is canceled (within
// StopTime) or a drain is requested (within DrainTime). It returns an error if
// the proxy cannot start.
func Run(ctx context.Context, cfg Config) error {
	cfg.defaults()
	p, err := newProxy(cfg)
	if err != nil {
		return err
	}
	return p.run(ctx)
}
