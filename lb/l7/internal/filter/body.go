package filter

import (
	"bytes"
	"cmp"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/compress"
	"causeway/lb/routing"
)

// defaultGrace covers a few retransmissions at the start of a body.
const defaultGrace = 5 * time.Second

// applyBodyFilter passes a Transfer, ErrorPages or Compression on to the engine.
//
// To let a client read its 413, the engine discards further data for up to 30 s, or with HTTP/2 for
// 1 s plus 16 RTTs.
func applyBodyFilter(r *request, f *routing.Filter) {
	switch {
	case f.Transfer != nil:
		limitTransfer(r, f.Transfer)
	case bytes.HasPrefix(r.message.Field("content-type"), []byte("application/grpc")):
		// Clients of gRPC and gRPC-Web expect neither pages nor encoded bodies.
	case f.ErrorPages != nil:
		r.plan.Pages = f.ErrorPages.Pages
	case f.Compression != nil:
		offerCompression(r, f.Compression)
	}
}

// limitTransfer applies a body's size limit and minimum rate. For the rate, only time spent waiting
// for the client counts, and bytes in socket buffers count as read.
func limitTransfer(r *request, t *routing.Transfer) {
	p := r.plan
	if t.MaxBody > 0 && (p.MaxBody == 0 || t.MaxBody < p.MaxBody) {
		p.MaxBody = t.MaxBody
	}
	// gRPC streams pause and apply backpressure by design.
	if t.MinRate > 0 && r.message.Protocol() != exchange.GRPC {
		p.SetMinRate(t.MinRate, cmp.Or(t.Grace, defaultGrace))
	}
}

func offerCompression(r *request, c *routing.Compression) {
	p := r.plan
	p.Compression = nil
	p.Encoding = ""
	if len(c.Encodings) == 0 {
		return
	}
	p.Compression = c
	if !compress.Lists(string(r.message.Field("cache-control")), "no-transform") {
		p.Encoding = compress.Negotiate(c.Encodings, string(r.message.Field("accept-encoding")))
	}
}
