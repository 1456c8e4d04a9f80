package http2

import (
	"slices"
	"strconv"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
)

// failure is a response that the proxy generates.
type failure struct {
	status, grpc int
	text         string
	reset        code // used if the response has already started
}

var (
	noBackend      = &failure{503, 14, "no backend", codeInternal}
	connectFailed  = &failure{503, 14, "connect failed", codeInternal}
	forbidden      = &failure{403, 7, "denied by policy", codeInternal}
	overflow       = &failure{503, 14, "overflow", codeInternal}
	refused        = &failure{503, 14, "backend refused", codeInternal}
	nodeLost       = &failure{502, 14, "backend's node lost", codeInternal}
	connectionLost = &failure{502, 14, "connection lost", codeInternal}
	badResponse    = &failure{502, 14, "bad answer", codeInternal}
	timedOut       = &failure{504, 4, "timeout", codeInternal}
	// gRPC clients report oversized headers as status 13 (INTERNAL).
	responseTooLarge = &failure{502, 13, "response headers too large", codeInternal}
	headersTooLarge  = &failure{431, 8, "headers too large", codeInternal}
	connectRejected  = &failure{405, 12, "CONNECT refused", codeInternal}
	badRequest       = &failure{400, 13, "malformed request target", codeInternal}
	bodyTooLarge     = &failure{413, 8, exchange.BodyTooLarge, codeCancel}
	noGRPC           = &failure{502, 12, "gRPC to HTTP/1", codeInternal}
	tlsFailed        = &failure{503, 14, exchange.ErrHandshake.Error(), codeInternal}
	bodyTimedOut     = &failure{408, 4, exchange.BodyTimeout, codeCancel}
	notRenegotiated  = &failure{502, 14, exchange.RenegotiationFailed, codeInternal}
)

// failures has the response for each reason that leaves a client to respond to.
var failures = map[exchange.Reason]*failure{
	exchange.ReasonConnectFailed:   connectFailed,
	exchange.ReasonHandshakeFailed: tlsFailed,
	exchange.ReasonOverflow:        overflow,
	exchange.ReasonRefused:         refused,
	exchange.ReasonNotRenegotiated: notRenegotiated,
	exchange.ReasonLost:            connectionLost,
	exchange.ReasonMalformed:       badResponse,
	exchange.ReasonNodeLost:        nodeLost,
	exchange.ReasonTimeout:         timedOut,
	exchange.ReasonClientStalled:   bodyTimedOut,
}

// resetBy converts a backend's RST_STREAM to a failure. gRPC clients get the status
// from the table in https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.
// Other clients get the same reset if the response has started.
func resetBy(c code) *failure {
	f := &failure{502, 13, "backend reset", c}
	switch c {
	case codeCancel:
		f.grpc = 1
	case codeEnhanceYourCalm:
		f.grpc = 8
	}
	return f
}

// message returns the text for a gRPC client.
func (f *failure) message() string {
	if f == noGRPC {
		return "the appProtocol of the service's port specifies HTTP/1 backends, but gRPC requires HTTP/2; " +
			"if they support gRPC, set appProtocol: grpc"
	}
	return f.text
}

// fields returns the response's headers, with edits applied.
func (f *failure) fields(grpc bool, edits []exchange.Edit, body []byte) []hpack.HeaderField {
	fields := []hpack.HeaderField{{Name: ":status", Value: strconv.Itoa(f.status)}}
	if grpc {
		fields[0].Value = "200"
		// The edits come first, so that they cannot change the content type.
		fields = slices.DeleteFunc(edit(fields, edits), func(f hpack.HeaderField) bool {
			return f.Name == "content-type"
		})
		return append(fields,
			hpack.HeaderField{Name: "content-type", Value: "application/grpc"},
			hpack.HeaderField{Name: "grpc-status", Value: strconv.Itoa(f.grpc)},
			hpack.HeaderField{Name: "grpc-message", Value: f.message()})
	}

	if len(body) > 0 {
		fields = append(fields, hpack.HeaderField{Name: "content-type", Value: "text/plain"})
	}
	if exchange.HasBody(f.status) {
		fields = append(fields, hpack.HeaderField{Name: "content-length", Value: strconv.Itoa(len(body))})
	}
	return edit(fields, edits)
}
