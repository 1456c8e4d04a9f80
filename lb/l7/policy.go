package l7

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/state"
	"causeway/policy"
)

// redirectPort is the port under which connections redirected by a policy are
// counted and logged.
var redirectPort = lb.PortKey{Service: lb.Name{Namespace: "causeway", Name: "policy"}, Protocol: l4.TCP}

// applyPolicies applies updates before the proxy reports that it has synced,
// because the previous proxy then stops serving DNS.
func (p *proxy) applyPolicies(updates []state.Update) error {
	p.gate.Apply(updates)
	p.newPods.open(p.cfg.OpenPods, p.table.Self())
	if self := p.table.Self(); self.Maps != "" {
		if err := p.dns.Listen(p.ctx, self.Sources); err != nil && p.gate.InUse() {
			return err
		}
	}
	return nil
}

func (p *proxy) isRedirected(to netip.AddrPort) bool {
	return to.Port() == policy.DetourPort && slices.Contains(p.table.Self().Sources, to.Addr())
}

// serveRedirected serves a new connection that a policy has redirected. The
// datapath forwards connections to its source address to the original server.
func (p *proxy) serveRedirected(c *connection) connState {
	client := &c.client
	peer := c.client.Address
	pass := p.gate.Detour(peer, client.Frontend.Addr(), policy.TCP)
	verdict := pass.Verdict(peer)
	client.Original = new(verdict.Flow)
	if verdict.Direction == policy.Ingress {
		client.Address = netip.AddrPortFrom(verdict.Peer, 0)
	}

	if !p.charge(c, client.Address.Addr()) {
		return ended
	}
	if verdict.DNS() {
		p.dns.ServeTCP(p.ctx, client.Conn, peer, pass)
		return ended
	}

	client.Guard, client.Port, client.Server = pass, p.redirects, p.redirects.Server(peer)
	client.Pod = p.table.Client(client.Address.Addr())
	return p.serveClient(client)
}

// hasL7Rules reports whether L7 policy rules apply to a client.
func hasL7Rules(client *exchange.Client) bool {
	pass := client.Guard.(*gate.Pass)
	server := client.Server
	if all := client.Port.Endpoints(); server == nil && len(all) > 0 {
		server = all[0]
	}
	return server != nil && pass.Verdict(server.Address()).Narrowed()
}

// mustSpeakFirst reports whether policies allow only HTTP or TLS, in both of
// which the client begins.
func mustSpeakFirst(client *exchange.Client) bool {
	if client.Server != nil && client.Guard.(*gate.Pass).Verdict(client.Server.Address()).PassesOtherProtocols() {
		return false
	}
	return hasL7Rules(client)
}

// isTLSRecord reports whether a first byte is one of TLS's content types. Servers
// skip some other records before the ClientHello.
func isTLSRecord(first byte) bool { return 20 <= first && first <= 23 }

// The content type of a client's first TLS record, and a record with the fatal
// alert unrecognized_name (RFC 8446, 5.1 and 6).
const tlsHandshake = 22

var unrecognizedName = []byte{21, 3, 3, 0, 2, 2, 112}

// serveTLS inspects or forwards a connection, if policy allows its server name.
func (p *proxy) serveTLS(client *exchange.Client) connState {
	setDeadline(client.Conn, p.cfg.Limits.HeaderTimeout)
	hello, read, ok := readHello(client.Conn, client.Read)
	setDeadline(client.Conn, 0)
	pass := client.Guard.(*gate.Pass)
	pass.ServerName = strings.ToLower(hello.serverName)
	pass.TLS = true
	client.Read = read
	if ok && client.Server != nil {
		if rule := pass.Verdict(client.Server.Address()).Inspecting(pass.ServerName); rule != nil {
			return p.inspect(client, rule, hello.protocols)
		}
	}
	p.forwardTCP(client, nil)
	return ended
}

// clientHello has a client's SNI and ALPN list.
type clientHello struct {
	serverName string
	protocols  []string
}

// maxHelloSize limits the bytes read for a ClientHello.
const maxHelloSize = 128 << 10

// readHello parses a ClientHello with crypto/tls, however many packets it spans,
// and also returns all bytes read. ok is false if no valid ClientHello arrived.
func readHello(conn net.Conn, begin []byte) (hello clientHello, read []byte, ok bool) {
	var all bytes.Buffer
	from := io.TeeReader(io.MultiReader(bytes.NewReader(begin), io.LimitReader(conn, maxHelloSize)), &all)
	_ = tls.Server(readOnlyConn{conn, from},
		&tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			hello = clientHello{h.ServerName, h.SupportedProtos}
			ok = true
			return nil, errors.ErrUnsupported
		}}).Handshake() // It is meant to fail.
	if all.Len() < len(begin) {
		return hello, begin, ok
	}
	return hello, all.Bytes(), ok
}

// readOnlyConn is a connection that discards writes.
type readOnlyConn struct {
	net.Conn
	from io.Reader
}

func (l readOnlyConn) Read(p []byte) (int, error)  { return l.from.Read(p) }
func (l readOnlyConn) Write(p []byte) (int, error) { return len(p), nil }
