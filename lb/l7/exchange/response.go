package exchange

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/compress"
	"causeway/lb/routing"
)

// Response describes the final or 101 response of a backend.
type Response struct {
	Endpoint *balance.Endpoint
	Status   int
	// Length is the size of the body, or -1 if it is unknown.
	Length int64
	// Head is set if the request's method is HEAD, so that no body follows.
	Head bool
}

// Inspects reports whether the engine has to call [Plan.Receive]. p may be nil.
func (p *Plan) Inspects() bool {
	return p != nil && (p.Served != nil || p.Pages != nil || p.Compression != nil || p.NamesServer || p.Conditional ||
		p.IfSuccessful != nil)
}

// Receive completes p.Response for a backend's response that will be forwarded.
// field returns all lines of one of its headers as one value.
//
// If replaced is set, the client gets page in place of the backend's body, and the
// edits include its Content-Length. If [Plan.Compresses] afterwards, the body has
// to pass through [Plan.Compress].
func (p *Plan) Receive(r Response, field func(name string) []byte) (page []byte, replaced bool) {
	if p.Conditional {
		Resolve(p.Response, func(name string) bool { return field(name) != nil })
	}

	edits := len(p.Response)
	defer func() { p.received = len(p.Response) - edits }()
	if r.Status < http.StatusBadRequest {
		p.Response = append(p.Response, p.IfSuccessful...)
	}
	if p.Served != nil {
		p.Served(r.Endpoint, p)
	}
	if p.NamesServer && len(field("server")) == 0 &&
		!slices.ContainsFunc(p.Response, func(e Edit) bool { return e.Name == "server" }) {
		p.edit(Add, "server", "causeway")
	}

	page, replaced = p.page(r.Status, true)
	if replaced {
		for _, name := range ofBody {
			p.edit(Remove, name, "")
		}
		p.edit(Set, "content-length", strconv.Itoa(len(page)))
		if r.Head {
			page = nil
		}
	} else if p.Compression != nil {
		p.startCompression(r, func(name string) string {
			return p.responseField(name, field(name))
		})
	}
	return page, replaced
}

// Discard undoes Receive, for a response that turns out to be malformed before any of
// it was forwarded. p may be nil.
func (p *Plan) Discard() {
	if p != nil {
		p.Response = p.Response[:len(p.Response)-p.received]
		p.received = 0
		p.EndCompression()
	}
}

// ofBody are the headers that become wrong when the body is replaced.
var ofBody = [...]string{
	"content-encoding", "content-language", "content-location", "content-disposition", "content-digest", "repr-digest",
	"digest", "content-md5", "etag", "last-modified", "accept-ranges", "trailer",
}

func (p *Plan) edit(op EditOp, name, value string) {
	p.Response = append(p.Response, Edit{Op: op, Name: name, Value: value})
}

// responseField returns a header as the client will get it. sent is the backend's.
func (p *Plan) responseField(name string, sent []byte) string {
	if Removes(p.Response, name) {
		sent = nil
	}
	sent = slices.Clip(sent)
	for i := range p.Response {
		if e := &p.Response[i]; e.Name == name && Adds(p.Response, i) {
			sent = routing.JoinField(name, sent, bytesOf(e.Value))
		}
	}
	return string(sent)
}

// bytesOf returns a string's bytes, which must not be modified.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// page returns the error page for a status, and sets its content type.
func (p *Plan) page(status int, ofBackend bool) (body []byte, found bool) {
	if status < http.StatusBadRequest {
		return nil, false
	}
	for i := range p.Pages {
		if page := &p.Pages[i]; (page.Backends || !ofBackend) && slices.Contains(page.Statuses, status) {
			p.edit(Set, "content-type", cmp.Or(page.ContentType, "text/plain; charset=utf-8"))
			return bytesOf(page.Body), true
		}
	}
	return nil, false
}

// ErrorBody returns the body of an error response of the proxy's own: a page, whose
// content type it adds to p.Response, or else the reason. p may be nil.
func (p *Plan) ErrorBody(status int, reason string) []byte {
	if p != nil {
		if page, found := p.page(status, false); found {
			return page
		}
	}
	return []byte(reason + "\n")
}

// startCompression compresses a response if it qualifies. A compressed response keeps its
// trailers, and loses Content-Length and Accept-Ranges. Every eligible one gets "Vary:
// Accept-Encoding", whether it is compressed or not.
func (p *Plan) startCompression(r Response, header func(name string) string) {
	c := p.Compression
	switch {
	case r.Status == http.StatusNotModified:
		// A cache replaces its stored Vary with this one. The type is not known here.
	case r.Status < http.StatusOK, r.Status == http.StatusNoContent, r.Status == http.StatusPartialContent,
		r.Length >= 0 && r.Length < max(c.MinSize, 1), !compress.Suits(c.Types, header):
		return
	}
	if vary := header("vary"); !compress.Lists(vary, "accept-encoding") && !compress.Lists(vary, "*") {
		p.edit(Add, "vary", "Accept-Encoding")
	}

	if r.Head || r.Status == http.StatusNotModified {
		return
	}

	p.encoder = compress.New(p.Encoding)
	if p.encoder == nil {
		return
	}

	// The bytes differ from those that a strong validator or a range refers to.
	if tag := header("etag"); tag != "" && !strings.HasPrefix(tag, "W/") {
		p.edit(Set, "etag", "W/"+tag)
	}

	p.edit(Remove, "content-length", "")
	p.edit(Remove, "accept-ranges", "")
	p.edit(Set, "content-encoding", p.Encoding)
}

// Compresses reports whether the response body is being compressed. p may be nil.
func (p *Plan) Compresses() bool { return p != nil && p.encoder != nil }

// Compress returns what the client gets for the next piece of the backend's body.
// That is valid until the next call or EndCompression.
func (p *Plan) Compress(piece []byte, last bool) []byte { return p.encoder.Encode(piece, last) }

// EndCompression frees the encoder before the request ends. p may be nil.
func (p *Plan) EndCompression() {
	if p.Compresses() {
		p.encoder.Release()
		p.encoder = nil
	}
}
