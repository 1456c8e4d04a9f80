package http2

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/internal/http1"
)

// This file converts a request to HTTP/1, and its response back (RFC 9113, 8.3.1).

// scratch is the working memory of a relay goroutine.
type scratch struct {
	batch   batch
	request []byte
	fields  []hpack.HeaderField
	// last holds the headers of an earlier response. Most of them recur, so their
	// strings need not be allocated again.
	last []hpack.HeaderField
}

// scratches are borrowed for each part of an upload.
var scratches = sync.Pool{New: func() any { return new(scratch) }}

func (w *scratch) release() { scratches.Put(w) }

// appendHead appends the request line and headers. The stream's lock is held.
func (r *relay) appendHead(out []byte) []byte {
	s := r.s
	forwarded := s.query.Request
	out = append(append(append(out, s.req.method...), ' '), forwarded.Path()...)
	out = append(append(out, " HTTP/1.1\r\nHost: "...), forwarded.Host()...)
	if s.translated && len(forwarded.Host()) == 0 {
		out = s.c.x.Frontend.AppendTo(out)
	}

	out = append(out, "\r\n"...)
	cookies := false
	announced := false
	for i := range s.req.fields {
		switch f := &s.req.fields[i]; {
		case f.Name[0] == ':', f.Name == "content-length", f.Name == "host":
		case f.Name == "cookie":
			if !cookies {
				out = appendCookies(out, s.req.fields[i:])
				cookies = true
			}
		case f.Name == "te":
			out = append(out, "TE: trailers\r\nConnection: TE\r\n"...)
		default:
			announced = announced || f.Name == "trailer"
			out = appendField(out, f)
		}
	}

	length := s.req.length
	if length < 0 && s.clientEnd &&
		(s.bodyReceived > 0 || s.req.method == "POST" || s.req.method == "PUT" || s.req.method == "PATCH") {
		length = s.bodyReceived
	}

	// HTTP/1 has trailers only after chunks.
	r.chunked = s.req.trailers != nil || (!s.clientEnd && (length < 0 || announced))
	switch {
	case r.chunked:
		out = append(out, "Transfer-Encoding: chunked\r\n"...)
	case length >= 0:
		out = append(strconv.AppendInt(append(out, "Content-Length: "...), length, 10), "\r\n"...)
	}
	return append(out, "\r\n"...)
}

func appendField(out []byte, f *hpack.HeaderField) []byte {
	out = http1.AppendName(out, f.Name)
	return append(append(append(out, ": "...), f.Value...), "\r\n"...)
}

// appendCookies joins the cookies, which HTTP/2 lets a client split (RFC 9113, 8.2.3).
func appendCookies(out []byte, fields []hpack.HeaderField) []byte {
	before := "Cookie: "
	for i := range fields {
		if fields[i].Name == "cookie" {
			out = append(append(out, before...), fields[i].Value...)
			before = "; "
		}
	}
	return append(out, "\r\n"...)
}

// appendBody appends the next body bytes of this attempt. The stream's lock is
// held.
func (r *relay) appendBody(b *batch, out []byte) []byte {
	s := r.s
	if part := s.body.unsent(); len(part) > 0 {
		if r.chunked {
			out = append(strconv.AppendInt(out, int64(len(part)), 16), "\r\n"...)
			out = append(append(out, part...), "\r\n"...)
		} else {
			out = append(out, part...)
		}
		s.timers.lastProgress = time.Now()
		s.body.advance(len(part))
		s.creditClient(b, len(part), true)
	}

	s.upEnd = s.clientEnd && len(s.body.unsent()) == 0
	if s.upEnd && r.chunked {
		out = append(out, "0\r\n"...)
		for i := range s.req.trailers {
			if f := &s.req.trailers[i]; http1.AllowedTrailer(bytesOf(f.Name)) {
				out = appendField(out, f)
			}
		}
		out = append(out, "\r\n"...)
	}
	return out
}

// maxCachedHeaders is the size of the largest response whose headers a scratch
// keeps.
const maxCachedHeaders = 4 << 10

// responseFields converts the response's headers, and returns their size.
func (w *scratch) responseFields(call *http1.Call) (fields []hpack.HeaderField, size int) {
	fields = append(w.fields[:0], hpack.HeaderField{Name: ":status", Value: "200"})
	if status := call.Status(); status != 200 {
		fields[0].Value = strconv.Itoa(status)
	}

	for name, value := range call.Fields {
		var f hpack.HeaderField
		if len(fields) < len(w.last) {
			f = w.last[len(fields)]
		}
		f = convertField(f, name, value)
		if f.Name != "" {
			fields, size = append(fields, f), size+int(f.Size())
		}
	}

	if size <= maxCachedHeaders {
		// The spare capacity is for the plan's edits.
		w.fields, w.last = slices.Grow(fields, 8), append(w.last[:0], fields...)
		fields = w.fields
	}
	return fields, size
}

// convertField reuses the strings of like where they are equal. The result has no
// name if HTTP/2 cannot carry the header.
func convertField(like hpack.HeaderField, name, value []byte) hpack.HeaderField {
	if len(like.Name) != len(name) || !strings.EqualFold(like.Name, string(name)) {
		if slices.Contains(name, ' ') {
			return hpack.HeaderField{}
		}
		like.Name = strings.ToLower(string(name))
	}
	if like.Value != string(value) {
		like.Value = string(value)
	}
	return like
}

// trailersOf returns the trailers of a response that is done, or nil.
func trailersOf(call *http1.Call, done bool) (fields []hpack.HeaderField) {
	if done {
		for name, value := range call.Trailers {
			fields = append(fields, convertField(hpack.HeaderField{}, name, value))
		}
	}
	return fields
}
