// Package translate proxies HTTP/1 clients to HTTP/2 backends, and vice versa.
//
// It is built on net/http, and needs several times the CPU of the http1 and http2
// engines. It also works between equal versions, which http2's tests use as a
// reference. For routed connections it only supplies the HTTP/1 engine with
// streams to HTTP/2 backends: see [Open].
package translate

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"causeway/lb/l7/exchange"
)

// connectionBuffer limits the unread bytes of all streams of an HTTP/2 client.
// Each stream has its requestWindow.
const connectionBuffer = 16 << 20

// maxStreams caps Limits.Streams. Here each stream costs several goroutines, its
// buffers and an HTTP/1 connection.
const maxStreams = 2048

// Serve proxies a client's requests until the connection or ctx ends, and then
// closes the connection. If an HTTP/1 client goes idle it returns true instead:
// call it again when the connection is readable, or end client.Idle if that is set.
func Serve(ctx context.Context, env *exchange.Env, client *exchange.Client) (idle bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn := &conn{Conn: client.Conn, read: client.Read, headTimeout: env.Limits.HeaderTimeout}
	conn.idle.Store(len(client.Read) == 0)
	window := env.Limits.Buffer
	if bytes.HasPrefix(client.Read, []byte("PRI ")) {
		window = requestWindow(window, minRTT(client.Conn))
	}
	client.Read = nil
	conn.halfClose.ctx, conn.halfClose.cancel = context.WithCancel(ctx)
	conn.pin.Store(client.Pin())
	defer conn.releasePin(client)
	defer context.AfterFunc(ctx, conn.interrupt)()

	var calls sync.WaitGroup
	defer calls.Wait()           // HTTP/2 handlers may briefly outlive their connection.
	var http1, http2 atomic.Bool // the detected protocol
	only := &listener{conn: conn, ended: make(chan struct{})}
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			calls.Add(1)
			defer calls.Done()
			http1.Store(r.ProtoMajor == 1)
			http2.Store(r.ProtoMajor == 2)
			(&call{env: env, client: client, conn: conn, w: w, r: r}).serve()
		}),
		DisableGeneralOptionsHandler: true, // "OPTIONS *" is for the backend.

		Protocols:         new(http.Protocols),
		BaseContext:       func(net.Listener) context.Context { return ctx },
		MaxHeaderBytes:    env.Limits.HeaderBytes,
		ReadHeaderTimeout: env.Limits.HeaderTimeout,
		IdleTimeout:       env.Limits.IdleTimeout,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          min(cmp.Or(env.Limits.Streams, maxStreams), maxStreams),
			MaxReceiveBufferPerStream:     window,
			MaxReceiveBufferPerConnection: connectionBuffer,
		},
		ConnState: func(_ net.Conn, s http.ConnState) {
			switch s {
			case http.StateIdle:
				conn.deadlines.Store(0)
				conn.idle.Store(http1.Load())
			case http.StateClosed:
				close(only.ended)
			}
		},
		ErrorLog: slog.NewLogLogger(env.Log.Handler(), slog.LevelDebug), // Clients can cause these at will.
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() {
		select {
		case <-env.Draining:
		case <-client.Port.Gone():
		case <-ctx.Done():
			return
		}
		// Shutdown sends HTTP/2 clients a GOAWAY. On HTTP/1 it could drop a
		// request, so those connections close after their next response instead.
		if http2.Load() {
			_ = server.Shutdown(ctx)
		}
	}()
	_ = server.Serve(only)
	return conn.parked
}

// shouldClose reports whether the connection should close after the next response.
func shouldClose(env *exchange.Env, client *exchange.Client) bool {
	select {
	case <-env.Draining:
		return true
	case <-client.Port.Gone():
		return true
	default:
		return false
	}
}

// listener returns one connection, and then blocks until that has ended.
type listener struct {
	conn  net.Conn
	taken bool
	ended chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	if !l.taken {
		l.taken = true
		return l.conn, nil
	}
	<-l.ended
	return nil, net.ErrClosed
}

func (l *listener) Close() error   { return nil }
func (l *listener) Addr() net.Addr { return l.conn.LocalAddr() }
