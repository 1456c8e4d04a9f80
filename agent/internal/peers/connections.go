package peers

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"causeway/clustermesh/peering"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/quota"
)

// connTracker tracks the TCP connections to a peer's etcd. Closing them makes the
// client reconnect with the current certificate, and resume its watches.
type connTracker struct {
	dialer peering.DialFunc
	open   sync.Map
}

func dialDirect(ctx context.Context, address string) (net.Conn, error) {
	return etcd.NewDialer().DialContext(ctx, "tcp", address)
}

func (cfg *Config) dial(ctx context.Context, address string) (net.Conn, error) {
	if cfg.Dial == nil {
		return dialDirect(ctx, address)
	}
	return cfg.Dial(ctx, address)
}

// openStore returns the client of a peer's etcd. files gives the paths of its credentials.
func (p *Peers) openStore(c *Channel, files func(name string) string) (kvstore.Store, error) {
	if p.cfg.OpenStore != nil {
		return p.cfg.OpenStore(c), nil
	}

	return etcd.DialShared(p.ctx, etcd.Config{
		Endpoints: c.Peer().StoreEndpoints, CAFile: files(peerCAFile), CertFile: files(peerCertFile),
		KeyFile: files(peerKeyFile),
		Quota:   quota.Quota{Entries: p.cfg.Quota, Bytes: int64(p.cfg.Quota) * bytesPerEntry},
		Log:     p.cfg.Log.With("store", c.Cluster), Dial: c.conns.dial, Verify: storeVerifier(c),
	}, etcd.SharedConfig{
		Name: c.sharedAs,
		Dial: func(ctx context.Context, to kvstore.Proxy) (net.Conn, error) {
			return p.cfg.DialProxy(ctx, to.Node, to.Address)
		},
		Peers: func() int { return len(p.cfg.Channels.OfPeers()) },
	})
}

func (c *connTracker) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := c.dialer(ctx, address)
	if err != nil {
		return nil, err
	}
	tracked := &trackedConn{conn, c}
	c.open.Store(tracked, nil)
	return tracked, nil
}

// storeVerifier returns etcd.Config.Verify for a channel. It follows the names
// in the record as etcd's members move, and as the path changes.
func storeVerifier(c *Channel) func(tls.ConnectionState) error {
	return func(state tls.ConnectionState) error {
		record := c.Peer()
		if err := record.VerifyStore(state, time.Now()); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}
		return nil
	}
}

func (c *connTracker) closeAll() {
	for conn := range c.open.Range {
		conn.(*trackedConn).Close()
	}
}

type trackedConn struct {
	net.Conn
	tracker *connTracker
}

func (c *trackedConn) Close() error {
	c.tracker.open.Delete(c)
	return c.Conn.Close()
}
