// Package http1 is the HTTP/1.1 engine of the L7 proxy (RFC 9110, RFC 9112).
//
// One goroutine serves a client connection while it has requests. It waits without
// a buffer, parses headers in place, and forwards the request and the response in
// one write each. A second goroutine copies a request body that arrives later.
//
// A reverse proxy built on net/http needs several times the CPU of HAProxy, hence
// this parser. It accepts what net/http accepts, except ambiguous messages, and
// the tests compare the two.
package http1

import (
	"context"

	"causeway/lb/l7/exchange"
)

// Serve proxies a client's requests until the connection or ctx ends, and then
// closes the connection. If an HTTP/1 client goes idle it returns true instead:
// call it again when the connection is readable, or end client.Idle if that is set.
func Serve(ctx context.Context, env *exchange.Env, client *exchange.Client) (idle bool) {
	c := &conn{link: newLink(client.Conn), ctx: ctx, env: env, client: client, fd: noFD}
	c.step = c.readable
	sweeper := sweeperOf(env)
	sweeper.add(c)
	defer sweeper.remove(c)
	defer context.AfterFunc(ctx, c.interrupt)()
	defer c.endPlan()
	return c.serve()
}
