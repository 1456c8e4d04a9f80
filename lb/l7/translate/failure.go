package translate

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"golang.org/x/net/http2"
)

// failure is an answer of the proxy's own, and the cause of a try that is given up.
type failure struct {
	status, grpc int
	// text is the reason that is counted, advice what the client is told instead, if
	// that is more.
	text, advice string
}

func (f *failure) Error() string {
	if f.advice != "" {
		return f.advice
	}
	return f.text
}

// gRPC's statuses are those of https://github.com/grpc/grpc/blob/master/doc/statuscodes.md.
var (
	forbidden     = &failure{status: http.StatusForbidden, grpc: 7, text: "denied by policy"}
	noBackend     = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "no backend"}
	overflow      = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "overflow"}
	refused       = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "backend refused"}
	connectFailed = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "connect failed"}
	nodeLost      = &failure{status: http.StatusBadGateway, grpc: 14, text: "backend's node lost"}
	lost          = &failure{status: http.StatusBadGateway, grpc: 14, text: "connection lost"}
	tooLate       = &failure{status: http.StatusGatewayTimeout, grpc: 4, text: "timeout"}
	bodyTooLate   = &failure{status: http.StatusRequestTimeout, grpc: 4, text: "body timeout"}
	headTooLarge  = &failure{status: http.StatusRequestHeaderFieldsTooLarge, grpc: 8, text: "too many header fields"}
	noConnect     = &failure{status: http.StatusMethodNotAllowed, grpc: 12, text: "CONNECT refused"}
	noGRPC        = &failure{status: http.StatusBadGateway, grpc: 12, text: "gRPC to HTTP/1",
		advice: "the appProtocol of the service's port specifies HTTP/1 backends, but gRPC requires HTTP/2; if they support gRPC, set appProtocol: grpc"}
	noWebSocket = &failure{status: http.StatusNotImplemented, grpc: 12, text: "WebSocket to HTTP/2",
		advice: "the appProtocol of the service's port specifies HTTP/2 backends, but this WebSocket requires HTTP/1; if they support both, set appProtocol: http, or use one port for each"}
	// clientGone is nobody's to read.
	clientGone = &failure{text: "client gone"}
)

// refusal of what can't be translated; nil: it can.
func (c *call) refusal() *failure {
	limit := c.env.Limits.HeaderFields
	switch {
	case limit > 0 && fields(c.r.Header) > limit:
		return headTooLarge
	case c.r.Method == http.MethodConnect:
		return noConnect
	case c.grpc && !c.http2:
		return noGRPC
	case c.http2 && has(c.r.Header, "Connection", "upgrade") && has(c.r.Header, "Upgrade", "websocket"):
		return noWebSocket
	}
	return nil // Other upgrades are offers, which nobody has to take (RFC 9110, 7.8).
}

func fields(h http.Header) (n int) {
	for _, values := range h {
		n += len(values)
	}
	return n
}

// judge names why a try has no answer. unseen: its backend has not begun to work on
// the request, so that it may be sent again whatever it asks for.
func (c *call) judge(ctx context.Context, err error) (why *failure, unseen bool) {
	deadline, bounded := ctx.Deadline()
	switch {
	case errors.As(context.Cause(ctx), &why):
	case c.clientContext().Err() != nil, c.r.Context().Err() != nil && c.body.truncated():
		return clientGone, false
	case bounded && !time.Now().Before(deadline):
		return tooLate, false // gRPC's servers know the deadline too, and may be first to end the stream.
	case errors.As(err, &why):
		return why, true
	case unprocessed(err):
		return refused, true
	default:
		return lost, !c.sent.Load()
	}
	return why, false
}

// unprocessed tells HTTP/2's errors that say so (RFC 9113, 8.7). The transport has no
// value for the second.
func unprocessed(err error) bool {
	var stream http2.StreamError
	return errors.As(err, &stream) && stream.Code == http2.ErrCodeRefusedStream || strings.Contains(err.Error(), "graceful shutdown GOAWAY")
}
