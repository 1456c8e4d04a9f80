package l7

import (
	"bufio"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing"
)

var compressing = routing.Filter{Compression: &routing.Compression{Encodings: []string{"zstd", "gzip"}, MinSize: 100}}

// noise returns about n bytes of text that shrink by only a quarter.
func noise(n int) string {
	raw := make([]byte, n*3/4)
	rand.NewChaCha8([32]byte{}).Read(raw)
	return base64.StdEncoding.EncodeToString(raw)
}

// decoded returns a response's body without the encoding, which it must have.
func decoded(t *testing.T, r *http.Response, encoding string) io.Reader {
	t.Helper()
	if got := r.Header.Get("Content-Encoding"); got != encoding {
		t.Fatalf("Content-Encoding is %q, want %q", got, encoding)
	}
	if encoding == "zstd" {
		d, _ := zstd.NewReader(r.Body, zstd.WithDecoderConcurrency(1))
		return d
	}
	d, err := gzip.NewReader(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestGatewayCompresses(t *testing.T) {
	text := noise(400 << 10) // several flow-control windows
	allVersions(t, func(t *testing.T, b *bodyBed) {
		b.serve(func(w http.ResponseWriter, r *http.Request) {
			headersFromQuery(w, r)
			size, _ := strconv.Atoi(r.URL.Path[1:])
			io.WriteString(w, text[:size])
		}, compressing)
		for _, encoding := range []string{"gzip", "zstd"} {
			for _, size := range []int{1000, len(text)} {
				for _, sized := range []string{"", fmt.Sprint("&content-length=", size)} {
					path := fmt.Sprint("/", size,
						"?content-type=text/html&etag=%22v1%22&vary=Origin&accept-ranges=bytes")
					r := b.start("GET "+path+sized, nil, "Accept-Encoding", "br, *;q=0.1, "+encoding+";q=0.5")
					if got := b.read(decoded(t, r, encoding)); got != text[:size] {
						t.Errorf("%s%s in %s: got %d other bytes", path, sized, encoding, len(got))
					}
					want(t, "headers", b.summary(r, "Etag", "Vary", "Accept-Ranges", "Content-Length"),
						`200|W/"v1"|Origin, Accept-Encoding|||`)
				}
			}
		}
	})
}

func TestGatewayLeavesSomeResponsesUncompressed(t *testing.T) {
	text := strings.Repeat("a", 200)
	allVersions(t, func(t *testing.T, b *bodyBed) {
		b.serve(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/plain")
			w.Header().Set("Etag", `"v1"`)
			headersFromQuery(w, r)
			if status, err := strconv.Atoi(r.URL.Path[1:]); err == nil {
				w.WriteHeader(status)
			}
			if r.URL.Path == "/short" {
				io.WriteString(w, "a")
			} else {
				io.WriteString(w, text)
			}
		}, compressing)
		for _, test := range []struct{ line, header, value, want string }{
			{"GET /", "Accept-Encoding", "br, gzip;q=0", `200|Accept-Encoding||"v1"|` + text},
			{"GET /", "Cache-Control", "no-transform", `200|Accept-Encoding||"v1"|` + text},
			{"HEAD /", "", "", `200|Accept-Encoding||"v1"|`},
			{"GET /304", "", "", `304|Accept-Encoding||"v1"|`},
			{"GET /204", "", "", `204|||"v1"|`},
			{"GET /206", "", "", `206|||"v1"|` + text},
			{"GET /short", "", "", `200|||"v1"|a`},
			{"GET /?content-encoding=br", "", "", `200||br|"v1"|` + text},
			{"GET /?cache-control=public,No-Transform", "", "", `200|||"v1"|` + text},
			{"GET /?content-type=image/png", "", "", `200|||"v1"|` + text},
			{"GET /?content-type=text/event-stream", "", "", `200|||"v1"|` + text},
			{"POST /", "Content-Type", "application/grpc-web-text", `200|||"v1"|` + text},
		} {
			var headers []string
			if test.header != "" {
				headers = append(headers, test.header, test.value)
			}
			if test.header != "Accept-Encoding" {
				headers = append(headers, "Accept-Encoding", "gzip")
			}
			got := b.summary(b.start(test.line, nil, headers...), "Vary", "Content-Encoding", "Etag")
			want(t, test.line+" "+test.value, got, test.want)
		}
	})
}

func TestGatewayCompressionSeesEditsAndCanBeTurnedOff(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		rule := b.rule(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, noise(200)) })
		for _, later := range []routing.Filter{
			{Compression: &routing.Compression{}},
			{ResponseHeaders: &routing.HeaderEdit{
				Add: []routing.Header{{Name: "Cache-Control", Value: "no-transform"}},
			}},
		} {
			rule.Filters = []routing.Filter{compressing, later}
			b.route(routing.KindHTTPRoute, "web", rule)
			want(t, "body", b.read(b.start("GET /", nil, "Accept-Encoding", "gzip").Body), noise(200))
		}
	})
}

func TestGatewayCompressesAStreamWithTrailers(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		next := make(chan struct{}, 3)
		b.serve(func(w http.ResponseWriter, r *http.Request) {
			headersFromQuery(w, r)
			for i := range 3 {
				fmt.Fprintln(w, "line", i)
				w.(http.Flusher).Flush()
				select {
				case <-next:
				case <-r.Context().Done():
				}
			}
			w.Header().Set("Lines", "3")
		}, compressing)
		for _, encoding := range []string{"gzip", "zstd"} {
			r := b.start("GET /?content-type=application/x-ndjson&trailer=Lines", nil, "Accept-Encoding", encoding)
			body := decoded(t, r, encoding)
			for i := range 3 {
				line := make([]byte, len("line 0\n"))
				io.ReadFull(body, line)
				want(t, "before the backend goes on", string(line), fmt.Sprintln("line", i))
				next <- struct{}{}
			}
			want(t, "the rest", b.read(body)+b.read(r.Body), "")
			want(t, "trailer", r.Trailer.Get("Lines"), "3")
		}
	})
}

func TestGatewayDoesNotCompleteATruncatedCompressedResponse(t *testing.T) {
	allVersions(t, func(t *testing.T, b *bodyBed) {
		started := make(chan struct{})
		b.serve(func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, noise(1000))
			w.(http.Flusher).Flush()
			<-started
			panic(http.ErrAbortHandler)
		}, compressing)
		r := b.start("GET /", nil, "Accept-Encoding", "gzip")
		close(started)
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			t.Error("the response looks complete")
		}
	})
}

func TestGatewayCompressionKeepsBackpressure(t *testing.T) {
	part := noise(256 << 10) // longer than the encoders' windows
	allVersions(t, func(t *testing.T, b *bodyBed) {
		const tooMuch = 64 << 20
		var written atomic.Int64
		b.client.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
		b.serve(func(w http.ResponseWriter, _ *http.Request) {
			for n, err := 0, error(nil); err == nil && written.Add(int64(n)) < tooMuch; {
				n, err = io.WriteString(w, part)
			}
		}, compressing)
		body := decoded(t, b.start("GET /", nil, "Accept-Encoding", "gzip"), "gzip")
		held := int64(0)
		since := time.Now()
		testenv.Eventually(t, "the backend stops", func() bool {
			if n := written.Load(); n != held {
				held = n
				since = time.Now()
			}
			return time.Since(since) > 200*time.Millisecond
		})
		if held >= tooMuch {
			t.Fatal("the proxy buffers the whole response")
		}
		if _, err := io.CopyN(io.Discard, body, held+int64(len(part))); err != nil {
			t.Errorf("the response does not resume: %v", err)
		}
	})
}

// On either side, HTTP/1.0 ends a body by closing the connection.
func TestGatewayCompressesHTTP10(t *testing.T) {
	text := noise(100 << 10)
	allVersions(t, func(t *testing.T, b *bodyBed) {
		b.serve(func(w http.ResponseWriter, r *http.Request) {
			headersFromQuery(w, r)
			if r.URL.Path != "/close" {
				io.WriteString(w, text)
				return
			}
			conn, _, _ := w.(http.Hijacker).Hijack()
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n"+text)
		}, compressing)
		if !b.backendHTTP2 {
			r := b.start("GET /close", nil, "Accept-Encoding", "gzip")
			want(t, "from an HTTP/1.0 backend", b.read(decoded(t, r, "gzip")) == text, true)
		}
		for _, path := range []string{"/", fmt.Sprint("/?content-length=", len(text))} {
			conn, err := net.Dial("tcp", b.address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			fmt.Fprintf(conn, "GET %s HTTP/1.0\r\nHost: a.test\r\nConnection: keep-alive\r\n"+
				"Accept-Encoding: gzip\r\n\r\n", path)
			r, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatal(err)
			}
			want(t, "chunked", len(r.TransferEncoding) > 0, false)
			want(t, "to an HTTP/1.0 client", b.read(decoded(t, r, "gzip")) == text, true)
		}
	})
}
