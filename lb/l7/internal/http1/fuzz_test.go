package http1

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"causeway/lb/l7/exchange"
)

// parse reads a request's head and decoded body as the engine does. ok means
// that it is valid and complete.
func parse(b []byte) (h *head, body []byte, ok bool) {
	end, p := findHead(b, 0)
	if p != nil || end <= 4 {
		return nil, nil, false
	}
	h = &head{}
	if h.parseRequest(b[:end], exchange.DefaultLimits().HeaderFields) != nil {
		return nil, nil, false
	}
	body, ok = parseBody(h, b[end:])
	return h, body, ok
}

func parseBody(h *head, rest []byte) (body []byte, ok bool) {
	if h.chunked {
		c := chunked{strip: true}
		rest = bytes.Clone(rest)
		_, p := c.feed(rest)
		return rest[:c.kept], p == nil && c.done()
	}
	n := max(h.length, 0)
	if int64(len(rest)) < n {
		return nil, false
	}
	return rest[:n], true
}

// FuzzRequest checks that net/http parses every request that the engine accepts
// in the same way. The engine is stricter, except that:
//   - it ignores one empty line before a request (RFC 9112, 2.2),
//   - it checks only a target's characters (so "/%zz" passes), and not an
//     absolute target's port,
//   - net/http rejects chunks that are mostly overhead.
func FuzzRequest(f *testing.F) {
	for _, test := range refused {
		if len(test.request) < 2000 {
			f.Add([]byte(test.request))
		}
	}
	for _, s := range []string{
		"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "GET /a?b HTTP/1.0\r\n\r\n", "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n",
		"GET http://b/c HTTP/1.1\r\nHost: a\r\n\r\n", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc",
		"\r\nGET / HTTP/1.1\r\nHost: a\r\nConnection: x, close\r\nX: 1\r\n\r\n",
		chunkedHead + "3;x=y\r\nabc\r\n0\r\nA: b\r\n\r\n", chunkedHead + "00\r\n\r\n",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		h, body, ok := parse(b)
		if !ok {
			return
		}
		r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(b[h.line:])))
		if err != nil {
			if _, urlErr := url.ParseRequestURI(string(h.target)); urlErr != nil || h.authority != nil {
				return
			}
			t.Fatalf("net/http refuses %q: %v", b, err)
		}
		if r.Method != string(h.method) || r.Host != string(h.host) ||
			(h.authority == nil && r.RequestURI != string(h.target)) {
			t.Fatalf("net/http reads %s %s of %s in %q", r.Method, r.RequestURI, r.Host, b)
		}
		if h.chunked != (len(r.TransferEncoding) == 1) || (!h.chunked && r.ContentLength != max(h.length, 0)) {
			t.Fatalf("net/http frames %q otherwise: %v, %d", b, r.TransferEncoding, r.ContentLength)
		}
		got, err := io.ReadAll(r.Body)
		if err != nil && strings.Contains(err.Error(), "non-data") {
			return
		}
		if err != nil || !bytes.Equal(got, body) {
			t.Fatalf("net/http reads the body of %q as %q instead of %q, %v", b, got, body, err)
		}
		// Both must parse the forwarded request in the same way.
		checkWritten(t, h, b)
	})
}

// checkWritten encodes a request for a backend, and parses it again.
func checkWritten(t *testing.T, h *head, b []byte) {
	x := &transfer{c: &conn{client: &exchange.Client{}}, req: request{in: takeBuffer(len(b)).add(b), complete: true}}
	x.req.parseRequest(b[:len(h.raw)], 0)
	x.req.taken = len(b)
	x.writeRequest()
	sent := x.out.bytes()
	again, _, ok := parse(sent)
	if !ok || !bytes.Equal(again.method, h.method) || !bytes.Equal(again.target, h.target) ||
		!bytes.Equal(again.host, h.host) || again.length != h.length || again.chunked != h.chunked {
		t.Fatalf("%q is sent on as %q", b, sent)
	}
	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(sent)))
	if err != nil {
		if _, urlErr := url.ParseRequestURI(string(h.target)); urlErr == nil {
			t.Fatalf("%q is sent on as %q, which net/http refuses: %v", b, sent, err)
		}
		return
	}
	for _, name := range []string{"Keep-Alive", "Te", "Proxy-Connection"} {
		if r.Header.Get(name) != "" {
			t.Fatalf("%s of %q is sent on", name, b)
		}
	}
}

// FuzzResponse checks that net/http parses every response that the engine
// accepts in the same way, as received and as forwarded. A repaired response is
// checked only as forwarded.
func FuzzResponse(f *testing.F) {
	for _, s := range []string{
		"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", "HTTP/1.1 204\r\n\r\n",
		"HTTP/1.0 200 OK\r\n\r\nuntil the end",
		"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\nabc",
		"HTTP/1.1 200 OK\r\nConnection: close, x\r\nX: y\r\n\r\nabc",
		"HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
		"HTTP/1.1 200 OK\r\nA \t: b\r\nTransfer-Encoding: chunked\r\n\r\n3 ;a=b\r\nabc\r\n0  \r\n\r\n",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
		"HTTP/1.1 200 OK\nA: b\n c\nD e: f\nContent-Length: 1\n\nx",
		"HTTP/1.1 200 OK\r\nContent-Length: 03\r\nContent-Length: 3\r\n\r\nabc",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		end := findResponseEnd(b, 0)
		if end == 0 {
			return
		}
		x := &transfer{c: &conn{}, resp: response{buf: takeBuffer(len(b)).add(b)}}
		x.req.minor = 1
		if x.resp.parseResponse(x.resp.buf.bytes()[:end], 200) != nil || x.resp.status < 200 {
			return
		}
		part, p := x.resp.beginBody(&x.req.head)
		if p != nil || (!x.resp.bodyDone() && !x.resp.closeDelimited) {
			return
		}
		x.writeResponse(part)
		if x.resp.chunked {
			c := chunked{strip: true}
			part = bytes.Clone(part)
			c.feed(part)
			part = part[:c.kept]
		}
		if !plainNames(&x.resp.head) {
			return // Unlike other clients, net/http rejects names with spaces.
		}
		// Unlike other clients, net/http treats HTTP/1.0 chunks as data.
		unlike := x.resp.repaired || (x.resp.chunked && x.resp.minor == 0)
		for _, message := range [][]byte{b, x.out.bytes()} {
			if unlike && &message[0] == &b[0] {
				continue
			}
			r, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(message)), nil)
			var got []byte
			if err == nil {
				got, err = io.ReadAll(r.Body)
			}
			if err != nil && (strings.Contains(err.Error(), "non-data")) {
				continue
			}
			if err != nil || r.StatusCode != x.resp.status || !bytes.Equal(got, part) {
				t.Fatalf("net/http reads %q of %q as %q instead of %d %q, %v",
					message, b, got, x.resp.status, part, err)
			}
		}
	})
}

func plainNames(h *head) bool {
	for i := range h.fields {
		if f := &h.fields[i]; bytes.IndexByte(h.raw[f.start:f.nameEnd], ' ') >= 0 {
			return false
		}
	}
	return true
}

// FuzzChunked checks that read boundaries do not affect the parsing of a
// chunked body.
func FuzzChunked(f *testing.F) {
	f.Add([]byte("3;x=y\r\nabc\r\n0\r\nA: b\r\n\r\nGET"), 4)
	f.Add([]byte("ffffffffffffffff\r\n"), 2)
	f.Fuzz(func(t *testing.T, b []byte, cut int) {
		cut = min(max(cut, 0), len(b))
		var whole, pieces chunked
		n, p := whole.feed(b)
		m, q := pieces.feed(b[:cut])
		if m == cut && q == nil {
			var more int
			more, q = pieces.feed(b[cut:])
			m += more
		}
		if n != m || p != q || whole.done() != pieces.done() || whole.data != pieces.data {
			t.Fatalf("%q cut at %d: %d, %v instead of %d, %v", b, cut, m, q, n, p)
		}
	})
}
