package nodelink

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

// tunnelHeaderSize holds an IPv6 or IPv4-mapped address and a port.
const tunnelHeaderSize = 18

// passthrough takes all connections except those for the node server.
type passthrough struct {
	credentials.TransportCredentials
	server  *Server
	holders HolderDialer
	first   *firstRequests
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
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
	if servedByNode(p.server.Auth.Self.Cluster, name) {
		return p.TransportCredentials.ServerHandshake(conn)
	}
	p.first.forget(raw.RemoteAddr().String()) // the holder sees the requests
	p.running.Go(func() {
		defer conn.Close()
		p.server.yield(p.ctx, name)
		if err := p.forward(conn); err != nil {
			p.server.Log.Debug("failed to forward a peering connection", "from", raw.RemoteAddr(), "error", err)
		}
	})
	return nil, nil, credentials.ErrConnDispatched
}

func (p *passthrough) forward(client net.Conn) error {
	from, err := netip.ParseAddrPort(client.RemoteAddr().String())
	if err != nil {
		return err
	}
	holder, err := p.holders.dialTLS(p.ctx, tunnelServerName(p.server.Auth.Self.Cluster))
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
