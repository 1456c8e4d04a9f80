package translate

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"golang.org/x/net/http2"
)

// failure is a proxy-generated response, and the cause of an abandoned attempt.
type failure struct {
	status, grpc int
	// text is the reason for metrics. advice, if set, replaces it in the response.
	text, advice string
}

func (f *failure) Error() string {
	if f.advice != "" {
		return f.advice
	}
	return f.text
}

// The gRPC statuses are from
// https://github.com/grpc/grpc/blob/master/doc/statuscodes.md.
var (
	forbidden       = &failure{status: http.StatusForbidden, grpc: 7, text: "denied by policy"}
	noBackend       = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "no backend"}
	overflow        = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "overflow"}
	refused         = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "backend refused"}
	connectFailed   = &failure{status: http.StatusServiceUnavailable, grpc: 14, text: "connect failed"}
	nodeLost        = &failure{status: http.StatusBadGateway, grpc: 14, text: "backend's node lost"}
	connectionLost  = &failure{status: http.StatusBadGateway, grpc: 14, text: "connection lost"}
	timedOut        = &failure{status: http.StatusGatewayTimeout, grpc: 4, text: "timeout"}
	bodyTimedOut    = &failure{status: http.StatusRequestTimeout, grpc: 4, text: "body timeout"}
	headersTooLarge = &failure{status: http.StatusRequestHeaderFieldsTooLarge, grpc: 8, text: "too many header fields"}
	connectRejected = &failure{status: http.StatusMethodNotAllowed, grpc: 12, text: "CONNECT refused"}
	noGRPC          = &failure{status: http.StatusBadGateway, grpc: 12, text: "gRPC to HTTP/1",
		advice: "the appProtocol of the service's port specifies HTTP/1 backends, but gRPC requires HTTP/2; " +
			"if they support gRPC, set appProtocol: grpc"}
	noWebSocket = &failure{status: http.StatusNotImplemented, grpc: 12, text: "WebSocket to HTTP/2",
		advice: "the appProtocol of the service's port specifies HTTP/2 backends, " +
			"but this WebSocket requires HTTP/1; if they support both, set appProtocol: http, or use one port for each"}
	// clientGone is never sent.
	clientGone = &failure{text: "client gone"}
)

// rejection returns the failure for a request that cannot be translated, or nil.
func (c *call) rejection() *failure {
	limit := c.env.Limits.HeaderFields
	switch {
	case limit > 0 && countFields(c.r.Header) > limit:
		return headersTooLarge
	case c.r.Method == http.MethodConnect:
		return connectRejected
	case c.grpc && !c.http2:
		return noGRPC
	case c.http2 && hasOption(c.r.Header, "Connection", "upgrade") && hasOption(c.r.Header, "Upgrade", "websocket"):
		return noWebSocket
	}
	return nil // Other upgrades may be ignored (RFC 9110, 7.8).
}

func countFields(h http.Header) (n int) {
	for _, values := range h {
		n += len(values)
	}
	return n
}

// classifyFailure classifies an attempt without a response. notProcessed means that
// the backend did not start processing the request, so any method may be retried.
func (c *call) classifyFailure(ctx context.Context, err error) (why *failure, notProcessed bool) {
	deadline, bounded := ctx.Deadline()
	switch {
	case errors.As(context.Cause(ctx), &why):
	case c.clientContext().Err() != nil, c.r.Context().Err() != nil && c.body.truncated():
		return clientGone, false
	case bounded && !time.Now().Before(deadline):
		return timedOut, false // gRPC servers know the deadline too, and may end the stream first.
	case errors.As(err, &why):
		return why, true
	case unprocessed(err):
		return refused, true
	default:
		return connectionLost, !c.sent.Load()
	}
	return why, false
}

// unprocessed reports whether err is REFUSED_STREAM or a graceful GOAWAY (RFC
// 9113, 8.7). The transport exports no error value for the latter.
func unprocessed(err error) bool {
	var stream http2.StreamError
	return errors.As(err, &stream) && stream.Code == http2.ErrCodeRefusedStream ||
		strings.Contains(err.Error(), "graceful shutdown GOAWAY")
}
