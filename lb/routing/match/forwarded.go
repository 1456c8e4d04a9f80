package match

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb/routing"
)

// The forwarded headers that a gateway sets before it matches rules.
const (
	ForwardedFor   = "x-forwarded-for"
	ForwardedProto = "x-forwarded-proto"
	// ClientCert carries a verified client certificate (RFC 9440).
	ClientCert = "client-cert"
)

// Screen selects the request headers that neither rules nor backends get from a
// gateway's peer. The zero value is for a trusted proxy.
type Screen uint8

const (
	// Untrusted withholds all headers by which proxies describe a client.
	Untrusted Screen = 1 << iota
	// VerifiesClients withholds those that describe a client certificate, because
	// the listener's backends rely on the gateway's own verification.
	VerifiesClients
	// PlainNames withholds names with anything but letters, digits and hyphens, as
	// nginx does by default.
	PlainNames
)

// claim is a header that backends believe, and the screens that withhold it.
type claim struct {
	name string
	by   Screen
}

// claims is indexed by the name's length, which spares most headers any comparison.
var claims = func() (byLength [32][]claim) {
	add := func(by Screen, names ...string) {
		for _, name := range names {
			byLength[len(name)] = append(byLength[len(name)], claim{name, by})
		}
	}
	add(Untrusted, ForwardedFor, ForwardedProto, "forwarded", "x-forwarded-host", "x-forwarded-port",
		"x-forwarded-scheme", "x-forwarded-ssl", "x-forwarded-prefix", "x-forwarded-client-cert", "x-real-ip",
		"x-scheme", "x-original-forwarded-for", "x-original-forwarded-host")
	add(Untrusted|VerifiesClients, ClientCert, "client-cert-chain",
		"ssl-client-cert", "ssl-client-verify", "ssl-client-subject-dn", "ssl-client-issuer-dn")
	return byLength
}()

// Withholds reports whether a header is removed. name may be in any case.
func (s Screen) Withholds(name string) bool {
	if s&PlainNames != 0 && !routing.PlainName(name) {
		return true
	}

	if len(name) < len(claims) {
		for _, c := range claims[len(name)] {
			if routing.SameVariable(name, c.name) {
				// A trusted proxy passes on its client's X_Forwarded_For unchecked.
				return s&c.by != 0 || !routing.PlainName(name)
			}
		}
	}

	// CGI turns it into HTTP_PROXY, which redirects the backend's own requests.
	return routing.SameVariable(name, "proxy")
}

// Origin describes the client that a request comes from.
type Origin struct {
	Address netip.Addr
	// HTTPS is set if the client used TLS.
	HTTPS bool
	// Chain is the value of X-Forwarded-For.
	Chain  string
	Screen Screen
}

// Scheme is the value of X-Forwarded-Proto.
func (o *Origin) Scheme() string {
	if o.HTTPS {
		return "https"
	}
	return "http"
}

// Trace turns the description of a connection's peer into that of a request's
// client, and sets Screen. It follows X-Forwarded-For back for as long as the hop
// that wrote an entry is trusted. Earlier entries are the client's own claims.
func (o *Origin) Trace(g *routing.Gateway, l *Listener, sent Headers) {
	if l.ClientCAs != "" {
		o.Screen |= VerifiesClients
	}

	trusted := func(hops int) bool {
		return hops < g.TrustedHops || routing.Contains(g.TrustedProxies, o.Address)
	}
	if !trusted(0) {
		o.Screen |= Untrusted
		return
	}

	chain := []string{o.Chain}
	for rest := sent.Field(ForwardedFor); trusted(len(chain) - 1); {
		var last string
		rest, last = cutLast(rest)
		a, ok := parseHop(last)
		if !ok {
			break
		}
		o.Address, chain = a, append(chain, a.String())
	}

	slices.Reverse(chain)
	o.Chain = strings.Join(chain, ", ")
	switch _, scheme := cutLast(sent.Field(ForwardedProto)); strings.ToLower(scheme) {
	case "https":
		o.HTTPS = true
	case "http":
		o.HTTPS = false
	}
}

// cutLast splits off a list's last element that is not empty.
func cutLast(list []byte) (rest []byte, last string) {
	list = bytes.TrimRight(list, ", \t")
	start := bytes.LastIndexByte(list, ',') + 1
	return list[:start], string(bytes.TrimSpace(list[start:]))
}

// parseHop accepts a port too, which some cloud load balancers add.
func parseHop(text string) (netip.Addr, bool) {
	if ap, err := netip.ParseAddrPort(text); err == nil {
		return ap.Addr().Unmap().WithZone(""), true
	}
	a, err := netip.ParseAddr(text)
	return a.Unmap().WithZone(""), err == nil
}
