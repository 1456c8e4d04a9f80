package http1

import (
	"net/http"
	"strconv"
	"time"
)

// response is a backend's response: its head, and the framing of its body.
type response struct {
	head
	buf *buffer // from the backend; nil while nothing is buffered

	// Set by beginBody and take.
	coding         chunked // parses a chunked body
	remaining      int64   // bytes remaining of a fixed-length body
	received       int64   // bytes so far of a body that is not chunked
	closeDelimited bool    // for the client, the body ends with the connection
	strip          bool    // the chunked coding is removed; may be set before beginBody
	surplus        bool    // the backend has sent bytes beyond the body
	// idleTimeout is keepAliveParams, parsed while buf is still valid.
	idleTimeout time.Duration
}

// releaseBuffer frees buf, which invalidates the head's byte slices.
func (r *response) releaseBuffer() {
	r.buf.release()
	r.buf = nil
}

// skipInterim discards the 1xx response that has been parsed.
func (r *response) skipInterim() {
	r.buf.r += r.size
	if r.buf.len() == 0 {
		r.buf.r, r.buf.w = 0, 0
	}
}

// isLastOn reports whether the response is the last on its connection. An HTTP/1.0
// connection is reused only where a login depends on it.
func (r *response) isLastOn(u *upstream) bool {
	return r.closing || (r.minor == 0 && (u.owner == nil || !r.keepAlive || r.chunked))
}

// beginBody determines the response body's framing (RFC 9112, 6.3), and returns
// the part that has already arrived.
func (r *response) beginBody(req *head) ([]byte, *protocolError) {
	part := r.buf.bytes()[r.size:]
	r.remaining, r.closeDelimited, r.idleTimeout = 0, false, idleTime(r.keepAliveParams)
	switch {
	case string(req.method) == http.MethodHead, r.status == http.StatusNoContent, r.status == http.StatusNotModified:
		r.chunked = false
	case r.chunked: // even in HTTP/1.0, where the connection is then not reused (RFC 9112, 6.1)
		r.closeDelimited = req.minor == 0 // The client's body then ends with the connection.
		r.strip = r.strip || r.closeDelimited
		r.coding = chunked{strip: r.strip, allowSpace: true}
	case r.length >= 0:
		r.remaining = r.length
	default:
		r.closeDelimited = true
	}
	n, kept, p := r.take(part)
	r.surplus = n < len(part)
	return part[:kept], p
}

// take consumes the next bytes of the response body. n bytes of p belong to the
// body, and p[:kept] is forwarded.
func (r *response) take(p []byte) (n, kept int, err *protocolError) {
	switch {
	case r.chunked:
		n, err = r.coding.feed(p)
		return n, r.coding.kept, err
	case r.closeDelimited:
		r.received += int64(len(p))
		return len(p), len(p), nil
	default:
		n = int(min(int64(len(p)), r.remaining))
		r.remaining -= int64(n)
		r.received += int64(n)
		return n, n, nil
	}
}

func (r *response) bodyDone() bool {
	if r.chunked {
		return r.coding.done()
	}
	return !r.closeDelimited && r.remaining == 0
}

// bodyBytes returns the size of the body so far, without its framing.
func (r *response) bodyBytes() int64 {
	if r.chunked {
		return r.coding.data
	}
	return r.received
}

// grpcStatus returns the gRPC status in the headers, or -1.
func (h *head) grpcStatus() int {
	if value := h.find("grpc-status"); value != nil {
		if status, err := strconv.Atoi(string(value)); err == nil {
			return status
		}
	}
	return -1
}

// trailers returns those of a complete response, or nil.
func (r *response) trailers() *head {
	if !r.chunked || len(r.coding.trailer) <= len("\r\n") {
		return nil
	}
	h := new(head)
	h.reset(r.coding.trailer)
	h.parseFields(0) // They have been checked.
	return h
}
