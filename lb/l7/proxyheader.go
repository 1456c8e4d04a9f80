package l7

import (
	"bufio"
	"bytes"
	"errors"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing/match"
)

// maxProxyHeader limits a PROXY protocol header with its TLVs, in bytes.
const maxProxyHeader = 4 << 10

// maxProxyLine is the longest header of version 1, in bytes.
const maxProxyLine = 107

// expectsProxyHeader reports whether a peer must send a PROXY header. Others
// must not: theirs would be rejected as a malformed request.
func expectsProxyHeader(at match.Frontend, peer netip.Addr) bool {
	g := at.Gateway
	return g.ProxyProtocol && !at.Internal &&
		(len(g.TrustedProxies) == 0 ||
			slices.ContainsFunc(g.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(peer) }))
}

// readProxyHeader reads a header of version 1 or 2 and takes the client's
// address from it. A load balancer's own connections name none.
func readProxyHeader(client *exchange.Client) error {
	r := bufio.NewReaderSize(client.Conn, maxProxyHeader)
	awaitVersion1(r)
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

// awaitVersion1 buffers a whole header of version 1, because the parser rejects
// one that arrives in parts. An error shows again in the parser.
func awaitVersion1(r *bufio.Reader) {
	for n := 1; n <= maxProxyLine; n++ {
		if line, err := r.Peek(n); err != nil || line[0] != 'P' || line[n-1] == '\n' ||
			(n == len(proxyproto.SIGV1) && !bytes.Equal(line, proxyproto.SIGV1)) {
			return
		}
	}
}
