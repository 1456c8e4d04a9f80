package exchange

import (
	"context"
	"crypto/tls"
	"iter"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/compress"
	"causeway/lb/routing"
)

// Router is the filter step that all engines share. It decides what happens to
// each request of one client connection, and the engine carries that out.
type Router interface {
	// Route fills in plan, which is zero but for the capacity of its slices. It
	// may be called concurrently, and must not block: see Plan.Await.
	Route(r Message, plan *Plan)
}

// ClosingRouter is a [Router] that keeps track of open connections.
type ClosingRouter interface {
	Router
	// Closed is called once, when the client connection has ended. An Await of one
	// of its HTTP/2 requests may still be running.
	Closed()
}

// Message is a request whose headers have been read. Its byte slices are valid
// until the engine's next read.
type Message interface {
	Request
	// Fields yields the end-to-end headers in order, without Host and without
	// pseudo-headers. Names may be in any case. HTTP/2 clients may send several
	// Cookie headers.
	Fields() iter.Seq2[[]byte, []byte]
	// Protocol is HTTP1, HTTP2 or GRPC.
	Protocol() Protocol
}

// Plan is a router's decision for one request. With a router, engines add no
// X-Forwarded headers of their own: those are in Request.
type Plan struct {
	// Await, if set, completes the plan and may block, for example to ask an
	// authorization server. It is called once, before anything else in the plan
	// is used, and has to return when ctx ends. It may call [Plan.PeekBody].
	Await func(ctx context.Context, r Message, plan *Plan)

	// Status is nonzero if the proxy responds itself, with the headers that
	// Response adds. Reason is a short constant for Record.Local. It is also the
	// body if Status is 400 or more, unless Body is not nil or Pages has one. A gRPC
	// client gets the matching gRPC status instead.
	Status int
	Reason string
	Body   []byte
	// ContentType is that of Body. It defaults to plain text.
	ContentType string
	// Close ends the client's connection after that response.
	Close bool

	// Port is the destination if Status is 0.
	Port *balance.Port
	// App is the backend's protocol: AppHTTP1, AppHTTP2, or the client's own
	// for any other value. It overrides the port's.
	App lb.AppProtocol
	// TLS, if set, is used for the backend connection. Connections are shared
	// only between plans with the same pointer. Its NextProtos match App.
	TLS *tls.Config

	// Host and Path (with the query) replace the request's if they are not empty.
	Host, Path []byte
	// Request and Response are applied in order. Response also applies to the
	// proxy's own responses, but not to 1xx other than 101, nor to trailers.
	Request, Response []Edit
	// IfSuccessful has the edits that [Plan.Receive] adds to Response, unless the backend reports an error.
	IfSuccessful []Edit
	// Conditional is set if Response has edits that [Plan.Receive] must resolve.
	Conditional bool
	// Screen is set for clients from outside the mesh. It removes more of the
	// request's own headers and trailers: see [Plan.Drops].
	Screen Screen

	// Hash selects the backend by consistent hashing if Hashed is set, whatever
	// the port's algorithm is.
	Hash   uint64
	Hashed bool
	// Prefer is the endpoint of the first attempt, if policy allows it. It may be nil.
	Prefer *balance.Endpoint
	// Limits overrides the port's options. It may be nil.
	Limits *RouteLimits
	// Mirrors get a copy of the request body.
	Mirrors []Mirror
	// Route is passed on to Record.Route.
	Route any
	// RequestID is the ID that a filter has given the request or has accepted.
	RequestID string

	// Served, if set, is called once before the headers of a backend's final or
	// 101 response are forwarded. It may append to Response, and must not block.
	Served func(e *balance.Endpoint, plan *Plan)
	// NamesServer adds a Server header to a backend's response that has none, unless
	// Response edits it.
	NamesServer bool
	// Pages replace the bodies of error responses.
	Pages []routing.ErrorPage
	// Compression selects the responses to compress, and Encoding is how. That is
	// empty if the client accepts none of those offered.
	Compression *routing.Compression
	Encoding    string
	// MaxBody is like that of Limits. The lower one applies.
	MaxBody int64

	forwarded forwarded
	received  int // how many of Response's edits Receive has added
	encoder   *compress.Encoder
	rate      *minRate
	onEnd     []func()
	retrying  bool // it counts toward Port's limit on retries
}

// Detail is the Route of a request or connection that a policy has redirected to
// the proxy, which has no other. Its text goes into the flow record, so it must
// not contain header values or keys.
type Detail string

// Screen selects request headers that a backend must not get from a client.
type Screen interface {
	// Withholds takes a name in any case, and does not retain it.
	Withholds(name string) bool
}

// Edit changes a header. Names are valid, in lower case, and never those of
// hop-by-hop or framing headers or Host. Values are valid.
type Edit struct {
	Op          EditOp
	Name, Value string
}

// EditOp is the operation of an [Edit].
type EditOp uint8

const (
	// Add appends a header line, and keeps others of that name.
	Add EditOp = iota
	// Set is Remove followed by Add.
	Set
	// Remove deletes all lines of that name, including those of earlier edits.
	Remove
	// AddIfAbsent and SetIfPresent depend on the message: see [Resolve]. Until they
	// are resolved, they act as on a message without that header.
	AddIfAbsent
	SetIfPresent
)

// RouteLimits holds a rule's timeouts, retries and body limit. It is immutable.
type RouteLimits struct {
	// Timeout limits the request and AttemptTimeout each attempt, response body
	// included. Either results in 504. Nil keeps the port's, and 0 disables it.
	Timeout, AttemptTimeout *time.Duration
	// IdleTimeout, if not 0, limits the wait for the response and any pause.
	IdleTimeout time.Duration
	// HeaderTimeout, if not 0, limits each attempt from the end of the request to
	// the start of the response. It replaces the port's limit on that.
	HeaderTimeout time.Duration
	// ResponseTimeout, if not 0, is like Timeout, but starts at the end of the request.
	ResponseTimeout time.Duration
	// Retry, if set, replaces the port's retry rules.
	Retry *RetryRule
	// MaxBody, if not 0, results in 413 for a longer request body.
	MaxBody int64
}

// RetryRule retries a request of any method whose body can be replayed, after
// a connection error, an attempt's timeout or one of Codes. The backend that
// failed is used again if there is no other. The retry budget does not apply.
type RetryRule struct {
	// Attempts is the number of retries after the first attempt.
	Attempts int
	Codes    []int
	// Backoff is the least time between attempts.
	Backoff time.Duration
	// OnlyIdempotent excludes other requests if a backend may have executed them
	// without responding.
	OnlyIdempotent bool
}

// Mirror receives a copy of a request's body. Its methods never block.
type Mirror interface {
	// Body gets the next bytes, without chunked framing, and each only once
	// however often the request is retried. It does not retain p.
	Body(p []byte)
	// End is called once. complete is false if the body was cut short.
	End(complete bool)
}

// OnEnd registers f to be called once when the request has ended in any way, or
// the plan is reset. f must not block.
func (p *Plan) OnEnd(f func()) { p.onEnd = append(p.onEnd, f) }

// Reset releases what p holds, and makes it ready for another request.
func (p *Plan) Reset() {
	p.EndCompression()
	for _, f := range p.onEnd {
		f()
	}
	clear(p.onEnd)
	clear(p.Request)
	clear(p.Response)
	clear(p.Mirrors)
	*p = Plan{
		Host: p.Host[:0], Path: p.Path[:0], Request: p.Request[:0], Response: p.Response[:0],
		Mirrors: p.Mirrors[:0],
		onEnd:   p.onEnd[:0],
	}
}
