package translate

import (
	"context"
	"net"
	"time"
)

// greeter is a new connection of HTTP/2 that tells when its backend has spoken. The
// transport would send at once, and a server that stops drops the connections that
// it has not greeted, with whatever was sent on them.
type greeter struct {
	net.Conn
	spoken bool       // the reader's
	first  chan error // of the first Read
}

func newGreeter(conn net.Conn) *greeter { return &greeter{Conn: conn, first: make(chan error, 1)} }

func (g *greeter) Read(p []byte) (int, error) {
	n, err := g.Conn.Read(p)
	if !g.spoken {
		g.spoken = true
		g.first <- err
	}
	return n, err
}

// wait returns when the backend has begun its SETTINGS, or why it has not. A limit
// of 0 is none.
func (g *greeter) wait(ctx context.Context, limit time.Duration) error {
	if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	select {
	case err := <-g.first:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
