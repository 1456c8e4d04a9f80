// Package http2 is the HTTP/2 and gRPC engine of the L7 proxy (RFC 9113, RFC
// 7541).
//
// Each client or backend connection has one reader goroutine; idle client
// connections have none. The reader handles all frames from one read, appends
// the output to the affected connections' buffers, and flushes them with
// non-blocking writes. Another goroutine takes over only if a socket is full.
//
// A router or a port's appProtocol may send a stream to an HTTP/1 backend:
// see relay.go.
package http2

import (
	"context"

	"causeway/lb/l7/exchange"
)

// Preface is the HTTP/2 client connection preface.
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Serve proxies each of a client's streams to a backend until the connection or
// ctx ends, and then closes the connection. If the client goes idle it returns
// true instead: call it again when the connection is readable.
func Serve(ctx context.Context, env *exchange.Env, x *exchange.Client) (idle bool) {
	c, parked := x.Idle.(*client)
	x.Idle = nil
	if !parked {
		if err := readPreface(env, x); err != nil {
			x.Conn.Close()
			return false
		}
		c = newClient(ctx, env, x)
		c.hadBackends = len(x.Port.Endpoints()) > 0
		c.sendSettings() // before the sweeper may send GOAWAY
		globalSweeper.add(c)
	}
	defer func() {
		if !idle {
			globalSweeper.remove(c)
			x.Conn.Close()
		}
	}()
	if parked {
		c.unpark(x)
	}

	for {
		err := c.run()
		switch c.tryPark(err) {
		case keepReading:
		case connParked:
			x.Idle = c
			return true
		default:
			c.cleanUp(err)
			return false
		}
	}
}
