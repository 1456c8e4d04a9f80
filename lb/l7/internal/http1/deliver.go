package http1

import (
	"net/http"
	"strconv"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// This file sends a backend's body to the client as the plan says: unchanged,
// compressed, or replaced by an error page.

// delivery is the state of that.
type delivery struct {
	page     []byte
	replaced bool // the client gets page, and the backend's body is not read
	// rechunked means that the body is compressed, and framed by the proxy.
	rechunked bool
	produced  int64 // bytes of a compressed body so far
	written   int64 // bytes written under a minimum rate
}

// receive shows the plan the backend's response, before its body is parsed.
func (x *transfer) receive(e *balance.Endpoint) {
	if !x.plan.Inspects() {
		return
	}

	d := &x.delivery
	h := &x.resp
	d.page, d.replaced = x.plan.Receive(exchange.Response{
		Endpoint: e, Status: h.status, Length: h.length,
		Head: string(x.req.method) == http.MethodHead,
	}, h.joined)
	h.strip = d.replaced || x.plan.Compresses()
	if x.plan.Compresses() {
		// HTTP/1.0 has no other way to end a body of unknown length than to close.
		d.rechunked = x.req.minor == 1
		x.c.closing = x.c.closing || !d.rechunked
	}
}

// deliverHead sends the response's headers and part, the start of its body.
func (x *transfer) deliverHead(part []byte) error {
	switch {
	case x.delivery.replaced:
		x.writeResponse(x.delivery.page)
	case x.plan.Compresses():
		x.writeResponse(nil)
		x.addCompressed(part, x.resp.bodyDone())
	default:
		return x.writeClient(x.withHead(part))
	}
	return x.writeClient(x.out.bytes())
}

// deliver sends the next part of the body. last is set if that ends it.
func (x *transfer) deliver(part []byte, last bool) error {
	if x.plan.Compresses() {
		x.out.r = 0
		x.out.w = 0
		x.addCompressed(part, last)
		part = x.out.bytes()
	}
	if len(part) == 0 {
		return nil
	}
	return x.writeClient(part)
}

// addCompressed appends the compressed part to x.out.
func (x *transfer) addCompressed(part []byte, last bool) {
	d := &x.delivery
	part = x.plan.Compress(part, last)
	d.produced += int64(len(part))
	if !d.rechunked {
		x.out = x.out.add(part)
	} else if len(part) > 0 {
		var size [16]byte
		x.out = x.out.add(strconv.AppendInt(size[:0], int64(len(part)), 16)).addString("\r\n")
		x.out = x.out.add(part).addString("\r\n")
	}

	if !last {
		return
	}

	x.plan.EndCompression()
	switch {
	case !d.rechunked:
	case x.resp.chunked:
		x.out = x.out.addString("0\r\n").add(x.resp.coding.trailer)
	default:
		x.out = x.out.addString("0\r\n\r\n")
	}
}

// writeClient writes a part of the response, at no less than the minimum rate.
func (x *transfer) writeClient(p []byte) error {
	c := x.c
	if x.plan.HasMinRate() {
		x.delivery.written += int64(len(p))
		c.slowRead.Store(x.plan.AwaitDownload(true, x.delivery.written).UnixNano())
		defer x.plan.AwaitDownload(false, 0)
		defer c.slowRead.Store(noDeadline)
	}
	_, err := c.write(p)
	return err
}

// delivered returns the size of the body that the client was sent.
func (x *transfer) delivered() int64 {
	switch d := &x.delivery; {
	case d.replaced:
		return int64(len(d.page))
	case d.produced > 0:
		return d.produced
	}
	return x.resp.bodyBytes()
}
