package peers

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"causeway/clustermesh/peering"
	"causeway/kvstore"
)

// connections tracks the TCP connections to a peer's etcd. Closing them makes the
// client reconnect with the current certificate, and resume its watches.
type connections struct {
	via  peering.DialFunc
	open sync.Map
}

func dialDirect(ctx context.Context, address string) (net.Conn, error) {
	return kvstore.NewDialer().DialContext(ctx, "tcp", address)
}

func (c *connections) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := c.via(ctx, address)
	if err != nil {
		return nil, err
	}
	tracked := &connection{conn, c}
	c.open.Store(tracked, nil)
	return tracked, nil
}

// storeVerifier returns kvstore.Config.Verify for a channel. It follows the names
// in the record as etcd's members move.
func storeVerifier(c *Channel) func(tls.ConnectionState) error {
	if !c.Peer().Path.Indirect() {
		return nil
	}
	return func(state tls.ConnectionState) error {
		record := c.Peer()
		return record.VerifyStore(state, time.Now())
	}
}

func (c *connections) closeAll() {
	for conn := range c.open.Range {
		conn.(*connection).Close()
	}
}

type connection struct {
	net.Conn
	of *connections
}

func (c *connection) Close() error {
	c.of.open.Delete(c)
	return c.Conn.Close()
}
