// Package directdial connects to a Service without depending on this node's Service table.
//
// The agent fills that table from the API server. If it reached the API server only through
// the table, a missing or outdated backend could never be corrected.
package directdial

import (
	"context"
	"net"
	"time"

	"causeway/internal/wait/hedge"
)

// headStart is how long kube-proxy's path is tried alone.
const headStart = time.Second

// Dial leaves the address to kube-proxy. If that fails or hangs, as it does once kube-proxy
// has been removed, it lets Causeway translate the address as usual.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	// The timeouts are client-go's.
	usual := net.Dialer{Timeout: 30 * time.Second, KeepAlive: 30 * time.Second}
	direct := usual
	direct.Control = SkipTranslation

	type attempt struct {
		conn net.Conn
		err  error
	}
	dial := func(ctx context.Context, dialer *net.Dialer) (attempt, bool) {
		conn, err := dialer.DialContext(ctx, network, address)
		return attempt{conn, err}, err == nil
	}
	discard := func(late attempt) { _ = late.conn.Close() }

	attempts, ok := hedge.FirstAfter(ctx, headStart, []*net.Dialer{&direct, &usual}, dial, discard)
	if !ok {
		return nil, attempts[0].err
	}
	return attempts[len(attempts)-1].conn, nil
}
