// Package exchange defines the types that the proxy shares with its HTTP/1,
// HTTP/2 and TCP engines: client connections, backend dialing, limits and
// request records.
package exchange

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/silence"
	"causeway/lb/l7/state"
	"causeway/lb/outcome"
	"causeway/policy"
)

// Client is a client connection. Protocol detection may already have read from it.
type Client struct {
	Conn net.Conn // a *net.TCPConn or *transport.Conn, except in tests
	// Read holds the bytes already read from Conn.
	Read []byte
	// Port is the destination. It serves all requests unless Choose is set.
	Port *balance.Port
	// Choose routes a request when one address serves several ports. It runs on
	// the hot path.
	Choose func(Request) *balance.Port
	// Router, if set, decides about each request in place of Port and Choose.
	// Port is then only the one under which requests without a backend count, and
	// changes to it do not affect the connection.
	Router Router
	// Frontend is the service's address that the client has connected to.
	Frontend netip.AddrPort
	// Address is the client's address, and Pod its state at connect time; see
	// [Client.Who].
	Address netip.AddrPort
	Pod     state.Client
	Now     *balance.Pod
	// Guard enforces the client's policy. Nil allows everything.
	Guard balance.Guard
	// Server is set if a policy redirected the connection to the proxy. The
	// server then sees the client's IP, so no header is added to carry it.
	Server *balance.Endpoint
	// Original is the connection before that redirect, or nil.
	Original *policy.Flow
	// Busy is set while requests arrive less than [Pause] apart. A goroutine then
	// waits for the next one, which is faster than resuming but uses more memory.
	Busy bool
	// Idle holds the engine state needed to resume an idle client. End releases
	// it if the client never resumes.
	Idle interface{ End() }
}

// Request exposes the request attributes used for routing. Its byte slices are
// valid only during the call. Field returns all lines of a header as one value,
// and ignores those that the Connection header keeps from the backend.
type Request = policy.Request

// Who returns the current state of the client on whose behalf requests are
// forwarded.
func (c *Client) Who() state.Client {
	if c.Now == nil {
		return c.Pod
	}
	return *c.Now.Load()
}

// Toward is Who, for a connection to one of a port's backends. The authentication of the Service that
// the client has dialed counts for those of its namespace too, as when a route splits its requests.
func (c *Client) Toward(port *balance.Port) state.Client {
	who := c.Who()
	who.Checked = port.Route().Authenticated ||
		(c.Port != nil && c.Port.Route().Authenticated && c.Port.Key().Service.Namespace == port.Key().Service.Namespace)
	return who
}

// Query returns the initial balancer query for r.
func (c *Client) Query(r Request) balance.Query {
	return balance.Query{
		Guard: c.Guard, Request: r, Only: c.Server, Identity: c.Who().Identity,
		Caller: balance.CallerAt(c.Address.Addr()),
	}
}

// PortOf returns the port that serves r.
func (c *Client) PortOf(r Request) *balance.Port {
	if c.Choose == nil {
		return c.Port
	}
	return c.Choose(r)
}

// Pause is how long a client's goroutine waits for more input.
const Pause = 100 * time.Millisecond

// Env holds the engines' shared dependencies.
type Env struct {
	// Dial connects to a backend on behalf of a client, with the source address
	// and mark from the desired state. It honors ctx and Limits.ConnectTimeout, and
	// may give up sooner with [silence.ErrNoAnswer], which [Redial] handles.
	Dial func(ctx context.Context, e *balance.Endpoint, pod state.Client) (net.Conn, error)
	// Silence follows the connections that carry requests. It may be nil.
	Silence *silence.Watch
	// Observer gets a record of every request.
	Observer Observer
	Limits   Limits
	// Draining is closed when the proxy starts to drain. HTTP/1 connections then
	// close after their next response ("Connection: close"), and HTTP/2
	// connections get GOAWAY. Engines also watch the client's Port.Gone. Idle
	// HTTP/1 connections stay open until their next request or until the proxy
	// exits, so that no request races with the close.
	Draining <-chan struct{}
	Log      *slog.Logger
}

// Limits keeps one client or backend from harming others. Zero means unlimited;
// [GatewayLimits] sets every field.
type Limits struct {
	// HeaderBytes and HeaderFields limit the size and header count of a request's
	// header block.
	HeaderBytes  int
	HeaderFields int
	// AnswerHeaderBytes and AnswerHeaderFields limit response headers and
	// trailers, which stack traces and cookies can make larger than request
	// headers.
	AnswerHeaderBytes  int
	AnswerHeaderFields int
	// HeaderTimeout limits the time from a request's first byte to the end of its
	// headers, and IdleTimeout the time without a request.
	HeaderTimeout, IdleTimeout time.Duration
	// StallTimeout limits how long a request waits for its client to send more of
	// the body or to accept more of the response. Without it, bodies may stall
	// indefinitely: their buffers are bounded, and TCP keepalive detects dead peers.
	StallTimeout time.Duration
	// ConnectTimeout is for a nearby backend. It grows with the RTT.
	ConnectTimeout time.Duration
	// UpstreamGreeting is the timeout for an HTTP/2 backend's initial SETTINGS. The default
	// matches gRPC clients. A backend that misses it has failed to connect, before any request
	// is sent.
	UpstreamGreeting time.Duration
	// UpstreamIdle is how long a connection to a backend is kept without a request.
	UpstreamIdle time.Duration
	// UpstreamSilence is how long an HTTP/2 backend with requests in flight may
	// be silent before it is sent a PING.
	UpstreamSilence time.Duration
	// Connections limits the sockets to those of that many clients with a backend
	// connection each. RLIMIT_NOFILE and GOMEMLIMIT usually allow fewer. Each client
	// has a share of them, beyond which its connections are reset.
	Connections int
	// Streams is the most concurrent streams of one HTTP/2 connection. Resets is
	// how many new streams it may cancel per second, sustained, in addition to a
	// few for each completed one.
	Streams int
	Resets  int
	// Buffer is the body buffer size per direction in bytes, excluding socket buffers.
	Buffer int
	// HTTP2Memory limits the bytes held for all HTTP/2 clients together. Above it,
	// the connections that hold the most are closed.
	HTTP2Memory int
}

// DefaultLimits returns the limits that the proxy uses.
func DefaultLimits() Limits {
	return Limits{
		HeaderBytes: 96 << 10, HeaderFields: 1000,
		AnswerHeaderBytes: 1 << 20, AnswerHeaderFields: 2000,
		HeaderTimeout: 15 * time.Second, IdleTimeout: time.Hour, ConnectTimeout: 2 * time.Second,
		UpstreamGreeting: 20 * time.Second, UpstreamIdle: 60 * time.Second,
		UpstreamSilence: 5 * time.Second,
		Connections:     500_000,
		Streams:         16_000, Resets: 1000,
		Buffer: 64 << 10,
	}
}

// GatewayLimits returns the limits for clients from outside the cluster, which
// may be many and hostile.
func GatewayLimits() Limits {
	l := DefaultLimits()
	l.Streams = 256
	l.HTTP2Memory = 512 << 20
	l.StallTimeout = time.Minute
	return l
}

// Protocol is the protocol of a request.
type Protocol uint8

const (
	TCP Protocol = iota
	HTTP1
	HTTP2
	GRPC // HTTP/2 with content-type application/grpc
)

var protocolNames = [...]string{"tcp", "http/1.1", "http/2", "grpc"}

func (p Protocol) String() string { return protocolNames[p] }

// Record describes a finished request. Its byte slices are valid only during
// the call.
type Record struct {
	Protocol Protocol
	Client   *Client
	// Port is the port that served the request.
	Port *balance.Port
	// Endpoint is the backend that responded or was tried last, or nil.
	Endpoint *balance.Endpoint
	// Method, Path (with its query), Host and TraceParent (the W3C header) of the request.
	Method, Path, Host, TraceParent []byte
	// Status is the HTTP status sent to the client, or 0 if the connection was
	// aborted, or [StatusLeft]. GRPC is the gRPC status, or -1 if there was none.
	Status int
	GRPC   int
	// Began is the arrival time of the first byte, and Took the time until the
	// last byte was forwarded.
	Began time.Time
	Took  time.Duration
	// In and Out count body bytes from and to the client, or all bytes for TCP.
	In, Out int64
	// Retries counts the attempts after the first.
	Retries int
	// Local is why the proxy itself responded or aborted the request, as a short
	// constant like "no backend". It is "" if the backend's response was
	// forwarded.
	Local string
	// DeniedAtBackend is set if the forwarded response has the [DenialHeader].
	DeniedAtBackend bool
	// Route is the request's Plan.Route, or nil.
	Route any
}

// Cause returns the reason by which the request is judged: Local, or else a denial
// at the backend. A backend cannot pass off its own error as one.
func (r *Record) Cause() string {
	if r.DeniedAtBackend && r.Local == "" && outcome.RequestFailure(r.Status, r.GRPC, "") == "" {
		return outcome.DeniedAtBackend
	}
	return r.Local
}

// StatusLeft is recorded for a watch or a long poll whose client has left before the
// headers. It is nginx's code for that, and is never sent.
const StatusLeft = 499

// NoteWait completes the record of a request whose client has left, so that flows and
// metrics tell a quiet call from a stall as the balancer has.
func (r *Record) NoteWait(w balance.Wait) {
	switch {
	case r.Local != "" && r.Local != "client gone":
	case w == balance.Quiet && r.Status == 0:
		r.Status = StatusLeft
	case w == balance.Stalled && r.Status != 0:
		r.Local = "backend stalled"
	}
}

// Observer is notified of requests. It is called on the hot path, from any
// goroutine.
type Observer interface {
	// Begin is called when a request's headers or a TCP connection's first byte
	// arrive.
	Begin(*balance.Port, Protocol)
	// End is called once for each Begin.
	End(*Record)
}

// Unobserved is a no-op [Observer].
type Unobserved struct{}

func (Unobserved) Begin(*balance.Port, Protocol) {}
func (Unobserved) End(*Record)                   {}
