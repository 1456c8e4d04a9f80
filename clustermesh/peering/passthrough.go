package peering

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
)

// An agent without the CA key does not terminate the peering API's TLS, so it
// never sees a token. It forwards the bytes to a CA holder inside its own mTLS
// connection, after a header with the client's address.

// tunnelServerName is the TLS server name of such a connection.
func tunnelServerName(cluster string) string { return "tunnel." + serverName(cluster) }

// tunnelHeaderSize holds an IPv6 or IPv4-mapped address and a port.
const tunnelHeaderSize = 18

// passthrough takes all connections except those for the node server.
type passthrough struct {
	credentials.TransportCredentials
	s       *Service
	first   *firstRequests
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newPassthrough(
	ctx context.Context, s *Service, next credentials.TransportCredentials, first *firstRequests,
) *passthrough {
	p := &passthrough{TransportCredentials: next, s: s, first: first}
	p.ctx, p.cancel = context.WithCancel(ctx)
	return p
}

func (p *passthrough) stop() {
	p.cancel()
	p.running.Wait()
}

func (p *passthrough) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	name, conn, err := peekServerName(raw)
	if err != nil {
		return nil, nil, err
	}
	if p.s.servedByNode(name) {
		return p.TransportCredentials.ServerHandshake(conn)
	}
	p.first.forget(raw.RemoteAddr().String()) // the holder sees the requests
	p.running.Go(func() {
		defer conn.Close()
		if err := p.forward(conn); err != nil {
			p.s.Log.Debug("failed to forward a peering connection", "from", raw.RemoteAddr(), "error", err)
		}
	})
	return nil, nil, credentials.ErrConnDispatched
}

func (p *passthrough) forward(client net.Conn) error {
	from, err := netip.ParseAddrPort(client.RemoteAddr().String())
	if err != nil {
		return err
	}
	holder, err := p.s.dialHolder(p.ctx, tunnelServerName(p.s.Self.Cluster))
	if err != nil {
		return err
	}
	// Not holder.Close, whose TLS alert may block.
	closeBoth := func() { holder.NetConn().Close(); client.Close() }
	defer closeBoth()
	// The holder ends connections earlier, unless it has died.
	ctx, cancel := context.WithTimeout(p.ctx, maxAge+time.Minute)
	defer cancel()
	defer context.AfterFunc(ctx, closeBoth)()
	address := from.Addr().As16()
	if _, err := holder.Write(binary.BigEndian.AppendUint16(address[:], from.Port())); err != nil {
		return err
	}
	var back sync.WaitGroup
	defer back.Wait()
	// gRPC does not half-close, so either direction's end is the connection's.
	back.Go(func() {
		_, _ = io.Copy(client, holder)
		closeBoth()
	})
	_, _ = io.Copy(holder, client)
	closeBoth()
	return nil
}

var errPeeked = errors.New("the ClientHello was read")

// peekServerName reads a ClientHello. The returned connection replays it.
func peekServerName(raw net.Conn) (name string, conn net.Conn, err error) {
	var hello bytes.Buffer
	err = tls.Server(muteConn{&replayConn{raw, io.TeeReader(raw, &hello)}}, &tls.Config{
		GetConfigForClient: func(info *tls.ClientHelloInfo) (*tls.Config, error) {
			name = info.ServerName
			return nil, errPeeked
		},
	}).Handshake()
	if !errors.Is(err, errPeeked) {
		return "", nil, err
	}
	return name, &replayConn{raw, io.MultiReader(&hello, raw)}, nil
}

type replayConn struct {
	net.Conn
	reader io.Reader
}

func (c *replayConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

func (c *replayConn) releaseSlot() {
	if limited, ok := c.Conn.(*limitedConn); ok {
		limited.releaseSlot()
	}
}

// muteConn drops the alert of an aborted handshake.
type muteConn struct{ net.Conn }

func (muteConn) Write(b []byte) (int, error) { return len(b), nil }

// tunnelDispatcher is the holder's end. It authenticates agents, and moves the
// connections that they forward to the peering API.
type tunnelDispatcher struct {
	credentials.TransportCredentials
	s   *Service
	api *connQueue
}

func (d tunnelDispatcher) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, auth, err := d.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	state := auth.(credentials.TLSInfo).State
	caller, err := d.s.identify(&state)
	if err == nil && caller.node == "" {
		err = errors.New("the client is not a node")
	}
	if err != nil {
		return nil, nil, err
	}
	if state.ServerName != tunnelServerName(d.s.Self.Cluster) {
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
	d.api.push(&forwardedConn{conn, forwardedAddr{net.TCPAddrFromAddrPort(from), caller.node}})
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
