// Package dns proxies the DNS traffic of pods that have DNS or FQDN rules. It
// rejects denied queries, and admits the addresses of a response before the pod
// receives it. Every allowed query goes to the server that the pod chose.
package dns

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"causeway/lb/l7/gate"
	"causeway/lb/routing/proxyrecord"
	"causeway/policy"
)

const (
	// Grace is how long an address stays allowed after its TTL expires, because
	// many clients cache it longer.
	Grace = time.Hour
	// maxTTL is the maximum TTL that resolvers accept (RFC 8767, 4).
	maxTTL = 7 * 24 * time.Hour
	// responseTimeout is the response timeout. Clients have retried by then.
	responseTimeout = 10 * time.Second
)

// Proxy is a node's DNS proxy.
type Proxy struct {
	Gate *gate.Gate
	// Dial connects to the client's original destination.
	Dial func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error)
	Log  *slog.Logger
	// Records gets every query with its response. It may be nil.
	Records *proxyrecord.Buffer
	// MaxPending limits the pending queries over UDP of all pods together. Zero
	// selects DefaultMaxPending. Queries over TCP need only their connections.
	MaxPending int

	initPending sync.Once
	pending     pendingQueries

	tasks   sync.WaitGroup
	mu      sync.Mutex
	sockets map[netip.Addr][]*net.UDPConn
	closed  bool
}

// queryPolicy is the subset of gate.Verdict that the proxy uses.
type queryPolicy interface {
	Allows(*policy.Said) bool
	Refused()
	HasServerNames() bool
	Admit(name string, addresses []netip.Addr, lasting time.Duration) error
}

// checkQuery reports whether a query may be forwarded. For a denied query it also
// returns the response, if there is one.
func checkQuery(v queryPolicy, query []byte) (allowed bool, refusal []byte) {
	var m dns.Msg
	var said policy.Said
	readable := m.Unpack(query) == nil && !m.Response
	if readable && m.Opcode == dns.OpcodeQuery && len(m.Question) == 1 {
		said.Query = m.Question[0].Name
	}

	if v.Allows(&said) {
		return true, nil
	}

	v.Refused()
	if readable {
		refusal = rejection(v, &m, said.Query)
	}
	return false, refusal
}

// admitResponse admits the addresses of a response, and returns the response for the
// client.
func (p *Proxy) admitResponse(v queryPolicy, response []byte) []byte {
	var m dns.Msg
	if m.Unpack(response) != nil || !m.Response || len(m.Question) != 1 {
		return response
	}

	var addresses []netip.Addr
	var ttl time.Duration
	for _, record := range m.Answer {
		for _, ip := range addressesOf(record) {
			if a, ok := netip.AddrFromSlice(ip); ok {
				addresses, ttl = append(addresses, a.Unmap()), max(ttl, time.Duration(record.Header().Ttl)*time.Second)
			}
		}
	}

	if err := v.Admit(m.Question[0].Name, addresses, min(ttl, maxTTL)+Grace); isOverShare(err) {
		return overShareResponse(&m)
	} else if err != nil {
		p.Log.Warn("failed to allow the addresses of a DNS name", "name", m.Question[0].Name, "error", err)
	}

	m.Compress = true
	if withoutECH(&m) && v.HasServerNames() {
		if packed, err := m.Pack(); err == nil {
			return packed
		}
	}
	return response
}

func addressesOf(record dns.RR) (all []net.IP) {
	switch r := record.(type) {
	case *dns.A:
		return []net.IP{r.A}
	case *dns.AAAA:
		return []net.IP{r.AAAA}
	case *dns.HTTPS:
		for _, value := range r.Value {
			switch hint := value.(type) {
			case *dns.SVCBIPv4Hint:
				all = append(all, hint.Hint...)
			case *dns.SVCBIPv6Hint:
				all = append(all, hint.Hint...)
			}
		}
	}
	return all
}

// withoutECH removes the ECH keys with which a client would hide the server
// name (RFC 9460).
func withoutECH(m *dns.Msg) (changed bool) {
	for _, record := range m.Answer {
		if r, ok := record.(*dns.HTTPS); ok {
			before := len(r.Value)
			r.Value = slices.DeleteFunc(r.Value, func(v dns.SVCBKeyValue) bool {
				return v.Key() == dns.SVCB_ECHCONFIG
			})
			changed = changed || len(r.Value) < before
		}
	}
	return changed
}
