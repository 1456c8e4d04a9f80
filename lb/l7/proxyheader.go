package l7

import (
	"bufio"
	"bytes"
	"errors"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"

	"causeway/internal/routing/match"
	"causeway/lb/l7/exchange"
)

// maxProxyHeader limits a PROXY protocol header with its TLVs, in bytes.
const maxProxyHeader = 4 << 10

// expectsProxyHeader reports whether a peer must send a PROXY header. Others
// must not: theirs would be rejected as a malformed request.
func expectsProxyHeader(at match.Frontend, peer netip.Addr) bool {
	g := at.Gateway
	return g.ProxyProtocol && !at.Internal &&
		(len(g.TrustedProxies) == 0 || slices.ContainsFunc(g.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(peer) }))
}

// readProxyHeader reads a header of version 1 or 2 and takes the client's
// address from it. A load balancer's own connections name none.
func readProxyHeader(client *exchange.Client) error {
	r := bufio.NewReaderSize(client.Conn, maxProxyHeader)
	header, err := proxyproto.Read(r)
	if err != nil {
		return err
	}
	rest, _ := r.Peek(r.Buffered())
	client.Read = bytes.Clone(rest)
	if header.Command.IsLocal() || header.TransportProtocol == proxyproto.UNSPEC {
		return nil
	}
	source, _, ok := header.TCPAddrs()
	if !ok {
		return errors.New("the PROXY header does not describe a TCP connection")
	}
	client.Address = addrPort(source)
	return nil
}
