package http1

import (
	"net/http"
	"strconv"
	"time"

	"causeway/lb/l7/exchange"
)

// writeRequest writes the backend's request into x.out.
func (x *transfer) writeRequest() {
	if x.plan == nil {
		x.out = x.req.encode(x.c.client, x.toHTTP2)
	} else {
		x.out = x.req.encodeRouted(x.plan, x.query.Request)
	}
}

// addFields copies the fields for which leftOut is false, with one copy per
// contiguous run.
func (h *head) addFields(out *buffer, leftOut func(*field) bool) *buffer {
	from := h.lineEnd
	to := h.lineEnd
	for i := range h.fields {
		f := &h.fields[i]
		if !leftOut(f) {
			to = f.end
			continue
		}
		if from < to {
			out = out.add(h.raw[from:to])
		}
		from = f.end
		to = f.end
	}

	if from < to {
		out = out.add(h.raw[from:to])
	}
	return out
}

// writeResponse writes the client's response headers and part of the body into
// x.out.
func (x *transfer) writeResponse(part []byte) {
	h := &x.resp
	x.out.release()
	x.out = nil
	out := takeBuffer(len(h.raw) + len(part) + 64)
	out = out.addString("HTTP/1.1").add(h.raw[len("HTTP/1.1"):h.lineEnd])
	interim := h.status < 200
	unframed := interim || h.status == http.StatusNoContent
	edits := x.plan.ResponseEdits()
	if interim && h.status != http.StatusSwitchingProtocols {
		edits = nil
	}

	out = h.addFields(out, func(f *field) bool {
		return f.drop || (unframed && (f.kind == lengthField || f.kind == encodingField)) ||
			(x.resp.strip && f.kind == encodingField) ||
			(len(edits) > 0 && exchange.RemovesBytes(edits, h.raw[f.start:f.nameEnd]))
	})
	out = addEdits(out, edits)
	if x.delivery.rechunked {
		out = out.addString("Transfer-Encoding: chunked\r\n")
	}

	switch {
	case h.status == http.StatusSwitchingProtocols:
		out = out.addString("Connection: Upgrade\r\nUpgrade: ").add(h.upgrade).addString("\r\n")
	case interim:
	case x.c.closing:
		out = out.addString("Connection: close\r\n")
	case x.req.minor == 0:
		out = out.addString("Connection: keep-alive\r\n")
	}
	x.out = out.addString("\r\n").add(part)
}

// fail sends a proxy-generated response. reason is a constant for the record, and
// the body unless there is an error page.
func (x *transfer) fail(status int, reason string) {
	x.respond(status, reason, x.plan.ErrorBody(status, reason))
}

// respond sends a response of the proxy's own.
func (x *transfer) respond(status int, reason string, body []byte) {
	c := x.c
	x.record.Status = status
	x.record.Local = reason
	if !x.req.complete || x.req.closing || x.req.minor == 0 || c.shouldClose() {
		c.closing = true
	}

	x.out.release()
	x.out = nil
	out := takeBuffer(smallBuffer)
	out = out.addString("HTTP/1.1 ").addString(strconv.Itoa(status)).addString(" ").addString(http.StatusText(status))
	out = out.addString("\r\n")
	edits := x.plan.ResponseEdits()
	if len(body) > 0 && !exchange.Removes(edits, "content-type") {
		out = out.addString("Content-Type: text/plain; charset=utf-8\r\n")
	}
	if exchange.HasBody(status) {
		out = out.addString("Content-Length: ").addString(strconv.Itoa(len(body))).addString("\r\n")
	}
	if status == http.StatusMethodNotAllowed && x.plan == nil {
		out = out.addString("Allow: GET, HEAD, POST, PUT, DELETE, OPTIONS\r\n")
	}

	if exchange.IsDenial(reason) {
		out = out.addString(exchange.DenialHeader + ": " + exchange.DenialValue + "\r\n")
	}

	out = addEdits(out, edits)
	if c.closing {
		out = out.addString("Connection: close\r\n")
	}

	out = out.addString("\r\n")
	if string(x.req.method) != http.MethodHead {
		out = out.add(body)
		x.record.Out = int64(len(body))
	}

	x.out = out
	if x.plan == nil {
		x.armBody(scopeBoth)
	} else {
		// The response may be about a route's deadline, so it needs one of its own.
		c.arm(after(time.Now(), c.env.Limits.HeaderTimeout), scopeBoth)
	}

	if _, err := c.write(out.bytes()); err != nil {
		x.record.Status = 0
		c.abort()
	}
}
