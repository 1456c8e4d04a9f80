// Package bridge presents a stream to an HTTP/2 backend as an HTTP/1 connection.
// That leaves the HTTP/1 engine with one implementation of filters, timeouts and
// retries for both kinds of backend. It uses net/http's HTTP/2 client.
package bridge

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

var (
	// ErrOverflow means that the backend has no room for another request.
	ErrOverflow = errors.New("overflow")
	// ErrUnprocessed means that the backend did not start processing a request.
	ErrUnprocessed = errors.New("backend refused")
)

const copySize = 32 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copySize]byte) }}

var longAgo = time.Unix(1, 0)

// Open reserves a stream to an HTTP/2 backend, and presents it as an HTTP/1
// connection for one request. The first Write must hold all headers. ctx limits
// only the opening.
func Open(
	ctx context.Context, env *exchange.Env, client *exchange.Client, e *balance.Endpoint, cfg *tls.Config,
	r exchange.Request,
) (net.Conn, error) {
	pod := client.Toward(e.Port())
	p := poolOf(e)
	kind := connKind{identity: pod.Tag(), protocol: exchange.HTTP2, tls: cfg}
	if pin := client.Pin(); pin != nil {
		p = exchange.PinnedConns[*pool](pin, e, pod.Tag(), newPrivatePool)
	} else if bytes.HasPrefix(r.Field("content-type"), []byte("application/grpc")) {
		kind.protocol = exchange.GRPC
	}

	backend, err := p.take(ctx, env, e, pod, kind)
	if err != nil {
		return nil, err
	}

	b := &bridge{backend: backend, client: client, address: e.Address().String()}
	b.Conn, b.far = net.Pipe()
	return b, nil
}

// bridge is the engine's end of a pipe. A goroutine serves the far end.
type bridge struct {
	net.Conn
	far     net.Conn
	backend *backend
	client  *exchange.Client
	address string

	cancel      context.CancelFunc // set by the first Write
	unprocessed atomic.Bool
	closed      atomic.Bool

	continueMu   sync.Mutex // keeps 100 Continue before the final response
	owesContinue bool
}

// Write does not block the first time, because the engine reads only after that,
// and a backend may respond without reading the body.
func (b *bridge) Write(p []byte) (int, error) {
	if b.cancel != nil {
		n, err := b.Conn.Write(p)
		return n, b.socketError(err)
	}
	var ctx context.Context
	ctx, b.cancel = context.WithCancel(context.Background())
	go b.serve(ctx, bytes.Clone(p))
	return len(p), nil
}

func (b *bridge) Read(p []byte) (int, error) {
	n, err := b.Conn.Read(p)
	return n, b.socketError(err)
}

// socketError converts pipe errors to those that a socket would return.
func (b *bridge) socketError(err error) error {
	switch {
	case err == io.EOF && b.closed.Load():
		return net.ErrClosed // Close has ended the far end first, so the backend is not to blame.
	case err == io.EOF && b.unprocessed.Load():
		return ErrUnprocessed
	case err == io.ErrClosedPipe:
		return net.ErrClosed
	}
	return err
}

func (b *bridge) Close() error {
	b.closed.Store(true)
	if b.cancel == nil {
		b.backend.Release()
		b.cancel = func() {}
	}
	b.cancel()
	return b.Conn.Close()
}

func (b *bridge) serve(ctx context.Context, start []byte) {
	defer b.far.Close()
	r, err := http.ReadRequest(bufio.NewReader(io.MultiReader(bytes.NewReader(start), b.far)))
	if err != nil {
		// net/http is stricter than the engine, for example about escapes in the path.
		b.backend.Release()
		_, _ = io.WriteString(b.far, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		return
	}

	b.owesContinue = hasOption(r.Header, "Expect", "100-continue")
	var sent atomic.Bool
	trace := &httptrace.ClientTrace{
		WroteHeaders: func() { sent.Store(true) }, Got1xxResponse: b.forwardInterim,
	}
	response, err := b.backend.RoundTrip(b.outgoing(r).WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		b.unprocessed.Store(!sent.Load() || unprocessed(err))
		return
	}
	defer response.Body.Close()
	b.settleContinue(false)
	_ = b.respond(r.Method, response) // The engine sees that the response is incomplete.
}

// unprocessed reports whether err is REFUSED_STREAM or a graceful GOAWAY (RFC
// 9113, 8.7). The transport exports no error value for the latter.
func unprocessed(err error) bool {
	var stream http2.StreamError
	return (errors.As(err, &stream) && stream.Code == http2.ErrCodeRefusedStream) ||
		strings.Contains(err.Error(), "graceful shutdown GOAWAY")
}

// outgoing turns the request that the engine wrote into the backend's.
func (b *bridge) outgoing(in *http.Request) *http.Request {
	out := &http.Request{
		Method: in.Method, URL: target(in, b.address), Host: in.Host, Header: endToEnd(in.Header),
		ContentLength: in.ContentLength, Trailer: in.Trailer,
	}
	if b.backend.tls != nil {
		out.URL.Scheme = "https"
	}
	if out.Host == "" && b.client.Frontend.IsValid() {
		out.Host = b.client.Frontend.String()
	}
	if _, ok := out.Header["User-Agent"]; !ok {
		out.Header["User-Agent"] = nil // The transport would add its own.
	}
	if te := in.Header["Te"]; te != nil {
		out.Header["Te"] = te
	}
	if in.ContentLength != 0 {
		out.Body = pipedBody{in.Body, b}
	}
	return out
}

// pipedBody is a request body whose Close interrupts a Read, as the transport
// requires, instead of reading the rest.
type pipedBody struct {
	body io.Reader
	b    *bridge
}

// Read is first called after the backend's 100 Continue, or else after continueWait.
func (p pipedBody) Read(into []byte) (int, error) {
	p.b.settleContinue(true)
	return p.body.Read(into)
}

func (p pipedBody) Close() error { return p.b.far.SetReadDeadline(longAgo) }

// settleContinue sends or waives the 100 Continue that the client still expects.
func (b *bridge) settleContinue(send bool) {
	b.continueMu.Lock()
	defer b.continueMu.Unlock()
	if b.owesContinue && send {
		_, _ = b.far.Write(responseHead(http.StatusContinue, nil)) // It fails only after Close.
	}
	b.owesContinue = false
}

func (b *bridge) forwardInterim(status int, header textproto.MIMEHeader) error {
	if status == http.StatusContinue {
		b.settleContinue(true)
		return nil
	}
	_, err := b.far.Write(responseHead(status, endToEnd(http.Header(header))))
	return err
}

func responseHead(status int, header http.Header) []byte {
	var out bytes.Buffer
	fmt.Fprintf(&out, "HTTP/1.1 %03d %s\r\n", status, http.StatusText(status))
	_ = header.Write(&out) // It is a buffer.
	out.WriteString("\r\n")
	return out.Bytes()
}

// respond writes a response as HTTP/1.1.
func (b *bridge) respond(method string, r *http.Response) error {
	header := endToEnd(r.Header)
	header["Connection"] = []string{"close"}
	bodyless := method == http.MethodHead || !exchange.HasBody(r.StatusCode)
	chunked := !bodyless && (r.ContentLength < 0 || len(r.Trailer) > 0)
	switch {
	case chunked:
		delete(header, "Content-Length")
		header["Transfer-Encoding"] = []string{"chunked"}
		for name := range r.Trailer {
			header.Add("Trailer", name)
		}
	case !bodyless:
		header["Content-Length"] = []string{strconv.FormatInt(r.ContentLength, 10)}
	}
	if _, err := b.far.Write(responseHead(r.StatusCode, header)); err != nil || bodyless {
		return err
	}
	if err := b.copyBody(r.Body, chunked); err != nil || !chunked {
		return err
	}

	var end strings.Builder
	_ = endToEnd(r.Trailer).Write(&end) // It is a buffer.
	_, err := io.WriteString(b.far, "0\r\n"+end.String()+"\r\n")
	return err
}

// copyBody writes each chunk in one piece, which is one write to the client.
func (b *bridge) copyBody(body io.Reader, chunked bool) error {
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	const room = len("7fff\r\n")
	for {
		n, err := body.Read(buffer[room : copySize-len("\r\n")])
		part := buffer[room : room+n]
		if chunked && n > 0 {
			size := strconv.FormatInt(int64(n), 16) + "\r\n"
			part = append(buffer[room-len(size):room+n], "\r\n"...)
			copy(part, size)
		}
		if n > 0 {
			if _, err := b.far.Write(part); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}
