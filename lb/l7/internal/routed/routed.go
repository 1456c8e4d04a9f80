// Package routed serves client connections that have an [exchange.Router].
//
// The client's HTTP version selects the engine for the life of the connection.
// Each engine reaches backends of both versions and carries out the whole
// [exchange.Plan], so a route change never affects the connection.
package routed

import (
	"context"

	"causeway/lb/l7/exchange"
	h1 "causeway/lb/l7/internal/http1"
	h2 "causeway/lb/l7/internal/http2"
)

// Serve proxies a client's requests until the connection or ctx ends, and then
// closes the connection. If the client goes idle it returns true instead: call it
// again, with the same http2, when the socket is readable, or end client.Idle if
// that is set. An idle TLS connection has nothing buffered.
//
// client.Conn is a *net.TCPConn, or a *transport.Conn whose handshake is complete.
func Serve(
	ctx context.Context, env *exchange.Env, client *exchange.Client, http2 bool,
) (idle bool) {
	if http2 {
		return h2.Serve(ctx, env, client)
	}
	return h1.Serve(ctx, env, client)
}
