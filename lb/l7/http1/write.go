package http1

import (
	"net/http"
	"strconv"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// writeRequest writes the backend's request into x.out: the headers without
// hop-by-hop fields, the X-Forwarded headers, and the available body.
func (x *transfer) writeRequest() {
	if x.plan != nil {
		x.writeRouted()
		return
	}
	h := &x.req
	body := x.in.bytes()[len(h.raw):x.taken]
	out := takeBuffer(len(h.raw) + len(body) + 256)
	// Forward the request line unchanged: servers may treat HTTP/1.0 and
	// absolute targets differently.
	if &h.target[0] != &starTarget[0] {
		out = out.add(h.raw[h.line:h.lineEnd])
	} else {
		out = out.add(h.method).addString(" * HTTP/1.1\r\n")
	}
	if h.authority != nil {
		out = out.addString("Host: ").add(h.authority).addString("\r\n")
	}
	proto, forwards := false, x.c.client.Server == nil
	out = h.addFields(out, func(f *field) bool {
		proto = proto || f.kind == forwardedProto && !f.drop
		return f.drop || f.kind == forwardedFor && forwards || f.kind == hostField && h.authority != nil
	})
	if forwards {
		out = x.addForwarded(out, proto)
	}
	x.out = x.addConnection(out).addString("\r\n").add(body)
}

// addConnection adds the request's headers for the hop to the backend.
func (x *transfer) addConnection(out *buffer) *buffer {
	switch h := &x.req; {
	case x.plan.Speaks(lb.AppHTTP2):
	case x.asksUpgrade():
		out = out.addString("Connection: Upgrade\r\nUpgrade: ").add(h.upgrade).addString("\r\n")
	case h.minor == 0 && h.keepAlive:
		out = out.addString("Connection: keep-alive\r\n")
	}
	return out
}

// addForwarded adds X-Forwarded-For, and X-Forwarded-Proto unless the request
// has it.
func (x *transfer) addForwarded(out *buffer, proto bool) *buffer {
	h := &x.req
	out = out.addString("X-Forwarded-For: ")
	if h.forwarded {
		for i := range h.fields {
			if f := &h.fields[i]; f.kind == forwardedFor && !f.drop && f.value < f.valueEnd {
				out = out.add(h.raw[f.value:f.valueEnd]).addString(", ")
			}
		}
	}
	var address [64]byte
	out = out.add(x.c.client.Address.Addr().AppendTo(address[:0])).addString("\r\n")
	if !proto {
		out = out.addString("X-Forwarded-Proto: http\r\n")
	}
	return out
}

// asksUpgrade reports whether the request has an upgrade to forward. Upgrades
// to h2c are not forwarded, because the proxy could not see their requests.
func (x *transfer) asksUpgrade() bool {
	h := &x.req
	return h.upgradeAsked && len(h.upgrade) > 0 && h.minor == 1 && !hasOption(h.upgrade, []byte("h2c")) && x.whole
}

// addFields copies the fields for which leftOut is false, with one copy per
// contiguous run.
func (h *head) addFields(out *buffer, leftOut func(*field) bool) *buffer {
	from, to := h.lineEnd, h.lineEnd
	for i := range h.fields {
		f := &h.fields[i]
		if !leftOut(f) {
			to = f.end
			continue
		}
		if from < to {
			out = out.add(h.raw[from:to])
		}
		from, to = f.end, f.end
	}
	if from < to {
		out = out.add(h.raw[from:to])
	}
	return out
}

// writeAnswer writes the client's response headers and part of the body into x.out.
func (x *transfer) writeAnswer(part []byte) {
	h := &x.ans
	x.out.release()
	x.out = nil
	out := takeBuffer(len(h.raw) + len(part) + 64)
	out = out.addString("HTTP/1.1").add(h.raw[len("HTTP/1.1"):h.lineEnd])
	informs := h.status < 200
	unframed := informs || h.status == http.StatusNoContent
	edits := x.plan.ResponseEdits()
	if informs && h.status != http.StatusSwitchingProtocols {
		edits = nil
	}
	out = h.addFields(out, func(f *field) bool {
		return f.drop || unframed && (f.kind == lengthField || f.kind == encodingField) ||
			x.strip && f.kind == encodingField ||
			len(edits) > 0 && exchange.RemovesBytes(edits, h.raw[f.start:f.nameEnd])
	})
	out = addEdits(out, edits)
	switch {
	case h.status == http.StatusSwitchingProtocols:
		out = out.addString("Connection: Upgrade\r\nUpgrade: ").add(h.upgrade).addString("\r\n")
	case informs:
	case x.c.closing:
		out = out.addString("Connection: close\r\n")
	case x.req.minor == 0:
		out = out.addString("Connection: keep-alive\r\n")
	}
	x.out = out.addString("\r\n").add(part)
}

// local sends a proxy-generated response. reason is both its body and a
// constant for the record.
func (x *transfer) local(status int, reason string) { x.respond(status, reason, []byte(reason+"\n")) }

// respond sends a response of the proxy's own.
func (x *transfer) respond(status int, reason string, body []byte) {
	c := x.c
	x.record.Status, x.record.Local = status, reason
	if !x.whole || x.req.closing || x.req.minor == 0 || c.leaving() {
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
		x.armBody(boundBoth)
	} else {
		// The response may be about a route's deadline, so it needs one of its own.
		c.arm(after(time.Now(), c.env.Limits.HeaderTimeout), boundBoth)
	}
	if _, err := c.write(out.bytes()); err != nil {
		x.record.Status = 0
		c.cutOff()
	}
}
