package nodelink

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"causeway/internal/wait/hedge"
)

// holderDialTimeout is short, so that a peer gets an error before it gives up.
const holderDialTimeout = 2 * time.Second

// ErrNoHolder means that no CA holder is registered.
var ErrNoHolder = errors.New("the CA holder (the controller, or clustermesh kvstore without Kubernetes) is not running")

// HolderDialer connects an agent to any of its cluster's CA holders.
type HolderDialer struct {
	Auth *Authenticator
	// Addresses lists the running holders as host:port.
	Addresses func() []string
	Dial      DialFunc
}

// Connect returns a client for the services of [ServeHolder].
func (d HolderDialer) Connect(ctx context.Context) (*Conn, error) {
	cluster := d.Auth.Self.Cluster
	conn, err := d.dialTLS(ctx, ServerName(cluster))
	if err != nil {
		return nil, err
	}
	return NewConn(conn, cluster)
}

// dialTLS connects to any CA holder, with the TLS server name given.
func (d HolderDialer) dialTLS(ctx context.Context, name string) (*tls.Conn, error) {
	addresses := d.Addresses()
	if len(addresses) == 0 {
		return nil, ErrNoHolder
	}
	own, err := d.Auth.pinOwn()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, holderDialTimeout)
	defer cancel()
	type attempt struct {
		conn *tls.Conn
		err  error
	}
	attempts, ok := hedge.First(ctx, addresses, func(ctx context.Context, address string) (attempt, bool) {
		raw, err := d.Dial(ctx, address)
		if err != nil {
			return attempt{err: err}, false
		}
		config := own.TLS(address, d.Auth.Now)
		config.ServerName = name
		conn := tls.Client(raw, config)
		if err := conn.HandshakeContext(ctx); err != nil {
			raw.Close()
			return attempt{err: fmt.Errorf("%s: %w", address, err)}, false
		}
		return attempt{conn: conn}, true
	}, func(late attempt) { late.conn.Close() })
	last := attempts[len(attempts)-1]
	if !ok {
		return nil, fmt.Errorf("cannot reach the CA holder: %w", last.err)
	}
	return last.conn, nil
}

// ServeHolder serves a CA holder's port until ctx is done. It admits only the
// cluster's current nodes. Their own calls go to the services that register adds,
// and the connections that they pass through go to forwarded.
func ServeHolder(
	ctx context.Context, listener net.Listener, auth *Authenticator, register func(grpc.ServiceRegistrar),
	forwarded *Queue,
) error {
	first := newFirstRequests()
	secure := credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: auth.localTLS})
	g := grpc.NewServer(append(serverLimits(first), grpc.Creds(tunnelDispatcher{secure, auth, forwarded}),
		grpc.WaitForHandlers(true))...)
	register(g)
	defer g.Stop()
	defer context.AfterFunc(ctx, g.Stop)()
	if err := g.Serve(limitListener(listener, first)); ctx.Err() == nil {
		return fmt.Errorf("serve agents at %s: %w", listener.Addr(), err)
	}
	return nil
}

// tunnelDispatcher is the holder's end of a passthrough. It authenticates agents, and moves the
// connections that they forward to the peering API.
type tunnelDispatcher struct {
	credentials.TransportCredentials
	auth *Authenticator
	api  *Queue
}

func (d tunnelDispatcher) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, auth, err := d.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	state := auth.(credentials.TLSInfo).State
	caller, err := d.auth.identify(&state)
	if err == nil && caller.Node == "" {
		err = errors.New("the client is not a node")
	}
	if err != nil {
		return nil, nil, err
	}
	if state.ServerName != tunnelServerName(d.auth.Self.Cluster) {
		return conn, caller, nil
	}
	var header [tunnelHeaderSize]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return nil, nil, err
	}
	if limited, ok := raw.(*limitedConn); ok {
		limited.releaseSlot()
	}
	from := netip.AddrPortFrom(netip.AddrFrom16([16]byte(header[:16])).Unmap(), binary.BigEndian.Uint16(header[16:]))
	d.api.push(&forwardedConn{conn, forwardedAddr{net.TCPAddrFromAddrPort(from), caller.Node}})
	return nil, nil, credentials.ErrConnDispatched
}

// forwardedConn is a client's connection that came through an agent.
type forwardedConn struct {
	net.Conn
	from forwardedAddr
}

func (c *forwardedConn) RemoteAddr() net.Addr { return c.from }

// forwardedAddr is the client's address, with the node that it connected to.
type forwardedAddr struct {
	net.Addr
	node string
}

// ForwardedBy returns the node that passed the request in ctx through, or "".
func ForwardedBy(ctx context.Context) string {
	via, _ := RemoteAddr(ctx).(forwardedAddr)
	return via.node
}
