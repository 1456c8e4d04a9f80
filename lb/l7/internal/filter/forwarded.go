package filter

import (
	"bytes"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/l7/exchange"
)

const (
	forwardedFor   = "x-forwarded-for"
	forwardedProto = "x-forwarded-proto"
	forwardedHost  = "x-forwarded-host"
	// clientCert carries a verified client certificate (RFC 9440).
	clientCert      = "client-cert"
	clientCertChain = "client-cert-chain"
)

// claims are the headers by which proxies describe a client. Backends
// believe them, so only a trusted hop may send them.
var claims = [...]string{
	forwardedFor, forwardedProto, "forwarded", forwardedHost, "x-forwarded-port", "x-forwarded-scheme", "x-forwarded-ssl", "x-forwarded-prefix",
	"x-forwarded-client-cert", "x-real-ip", clientCert, clientCertChain,
}

var certificateClaims = [...]string{clientCert, clientCertChain}

// removeForged removes a request's headers of the given names. CGI and its
// descendants read "_" as "-", so those spellings go too.
func removeForged(m exchange.Message, plan *exchange.Plan, names []string) {
	for sent := range m.Fields() {
		for _, name := range names {
			if len(sent) == len(name) && sameVariable(sent, name) {
				plan.Request = append(plan.Request, exchange.Edit{Op: exchange.Remove, Name: strings.ToLower(string(sent))})
			}
		}
	}
}

// sameVariable compares two header names of equal length as CGI does.
func sameVariable(a []byte, b string) bool {
	fold := func(c byte) byte {
		switch {
		case c == '_':
			return '-'
		case 'A' <= c && c <= 'Z':
			return c + 'a' - 'A'
		}
		return c
	}
	for i := range a {
		if fold(a[i]) != fold(b[i]) {
			return false
		}
	}
	return true
}

// forwardAtEdge finds the original client and describes it to the backend. For
// an Ingress it also sets the headers that ingress-nginx does.
func (r *request) forwardAtEdge(ingress bool) {
	c, g := r.conn, r.gateway
	chain := c.address
	trusted := g.TrustedHops > 0 || contains(g.TrustedProxies, r.from)
	if trusted {
		chain = r.believeHops()
	} else {
		removeForged(r.message, r.plan, claims[:])
	}
	r.setHeader(forwardedFor, chain)
	r.setHeader(forwardedProto, r.scheme())
	if c.tls != nil {
		if v := c.tls.verified.Load(); v != nil {
			// Backends of this listener rely on the gateway's own verification.
			if trusted {
				removeForged(r.message, r.plan, certificateClaims[:])
			}
			if v.header != "" {
				r.setHeader(clientCert, v.header)
			}
		}
	}
	if !ingress {
		return
	}
	r.setHeader("x-real-ip", r.from.String())
	r.setHeader("x-forwarded-scheme", r.scheme())
	if !trusted || r.message.Field(forwardedHost) == nil {
		r.setHeader(forwardedHost, string(r.Authority))
	}
	if !trusted {
		r.setHeader("x-forwarded-port", strconv.Itoa(int(c.port.Number)))
	}
}

// believeHops follows X-Forwarded-For back for as long as the hop that wrote an
// entry is trusted. It returns the chain from the client on: earlier entries
// are the client's own claims.
func (r *request) believeHops() string {
	chain := []string{r.conn.address}
	rest := joined(r.message, forwardedFor)
	for hops := 0; rest != "" && (hops < r.gateway.TrustedHops || contains(r.gateway.TrustedProxies, r.from)); hops++ {
		comma := strings.LastIndexByte(rest, ',')
		a, ok := parseHop(strings.TrimSpace(rest[comma+1:]))
		if !ok {
			break
		}
		r.from, rest = a, rest[:max(comma, 0)]
		chain = append(chain, a.String())
	}
	protos := joined(r.message, forwardedProto)
	switch strings.ToLower(strings.TrimSpace(protos[strings.LastIndexByte(protos, ',')+1:])) {
	case "https":
		r.https = true
	case "http":
		r.https = false
	}
	slices.Reverse(chain)
	return strings.Join(chain, ", ")
}

// parseHop accepts a port too, which some cloud load balancers add.
func parseHop(text string) (netip.Addr, bool) {
	if ap, err := netip.ParseAddrPort(text); err == nil {
		return ap.Addr().Unmap().WithZone(""), true
	}
	a, err := netip.ParseAddr(text)
	return a.Unmap().WithZone(""), err == nil
}

// joined returns all lines of a header as one list.
func joined(m exchange.Message, name string) string {
	if m.Field(name) == nil {
		return ""
	}
	var values []string
	for n, value := range m.Fields() {
		if len(value) > 0 && bytes.EqualFold(n, []byte(name)) {
			values = append(values, string(value))
		}
	}
	return strings.Join(values, ", ")
}

// forwardInMesh adds what the proxy adds without a route.
func (r *request) forwardInMesh() {
	chain := r.conn.address
	if earlier := joined(r.message, forwardedFor); earlier != "" {
		chain = earlier + ", " + chain
	}
	r.setHeader(forwardedFor, chain)
	if r.message.Field(forwardedProto) == nil {
		r.setHeader(forwardedProto, "http")
	}
}

func (r *request) scheme() string {
	if r.https {
		return "https"
	}
	return "http"
}
