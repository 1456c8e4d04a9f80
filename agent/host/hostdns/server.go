package hostdns

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"causeway/k8s/clustersetdns"
)

// probeName resolves to loopback, to check the host's resolver.
const probeName = "host.dns." + clustersetdns.Zone

const (
	// maxPending limits a client IP's forwarded queries, which also ends a loop
	// through a name server that forwards to this one.
	maxPending = 512
	// forwardTimeout is less than the 5 s for which libc waits.
	forwardTimeout = 4 * time.Second
	// nextUpstream is how long a name server has before the next is asked too.
	nextUpstream = time.Second
)

// server answers for Services, and forwards other queries, because resolv.conf
// cannot select a name server by domain.
type server struct {
	settings
	zone      zone
	upstreams func() []netip.AddrPort

	mu      sync.Mutex
	pending map[netip.Addr]int
}

func newServer(set settings, upstreams func() []netip.AddrPort) *server {
	return &server{settings: set, upstreams: upstreams, pending: map[netip.Addr]int{}}
}

func (s *server) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	from, _ := netip.ParseAddrPort(w.RemoteAddr().String())
	client := from.Addr()
	m := new(dns.Msg)
	switch {
	case !client.IsLoopback() && !slices.ContainsFunc(s.Clients, func(p netip.Prefix) bool { return p.Contains(client) }):
		m.SetRcode(query, dns.RcodeRefused)
	case len(query.Question) != 1:
		m.SetRcode(query, dns.RcodeFormatError)
	case strings.EqualFold(query.Question[0].Name, probeName):
		m.SetReply(query)
		if query.Question[0].Qtype == dns.TypeA {
			header := dns.RR_Header{Name: probeName, Rrtype: dns.TypeA, Class: dns.ClassINET}
			m.Answer = []dns.RR{&dns.A{Hdr: header, A: loopback.AsSlice()}}
		}
	case dns.IsSubDomain(clustersetdns.Zone, query.Question[0].Name):
		m = s.zone.respond(clustersetdns.Zone, query)
	case dns.IsSubDomain("svc."+s.Domain+".", query.Question[0].Name):
		m = s.zone.respond(s.Domain+".", query)
	default:
		if response := s.forward(client, w.RemoteAddr().Network(), query); response != nil {
			_, _ = w.Write(response) // The client retries.
			return
		}
		m.SetRcode(query, dns.RcodeServerFailure)
	}
	m.RecursionAvailable = true // Without it, nslookup goes on to the next server.
	clustersetdns.Write(w, query, m)
}

// addPending returns the client's new number of pending queries.
func (s *server) addPending(client netip.Addr, change int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[client] += change
	if s.pending[client] == 0 {
		delete(s.pending, client)
	}
	return s.pending[client]
}

// forward returns the unchanged response of one of the host's name servers, or
// nil. Like libc, it tries them in order, and moves on after a server's failure.
func (s *server) forward(client netip.Addr, network string, query *dns.Msg) (response []byte) {
	defer s.addPending(client, -1)
	packed, err := query.Pack()
	if s.addPending(client, 1) > maxPending || err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), forwardTimeout)
	defer cancel()
	servers := s.upstreams()
	responses := make(chan []byte, len(servers))
	for asked, done := 0, 0; done < len(servers); {
		if asked < len(servers) {
			go func(to netip.AddrPort) { responses <- exchange(ctx, network, to, packed) }(servers[asked])
			asked++
		}
		select {
		case got := <-responses:
			done++
			if got == nil {
				continue
			}
			response = got
			if code := got[3] & 0xf; code != dns.RcodeServerFailure && code != dns.RcodeRefused && code != dns.RcodeNotImplemented {
				return response
			}
		case <-time.After(nextUpstream):
		}
	}
	return response
}

// exchange returns a response that has at least a header, or nil.
func exchange(ctx context.Context, network string, to netip.AddrPort, query []byte) []byte {
	conn, err := (&dns.Client{Net: network, UDPSize: dns.DefaultMsgSize}).DialContext(ctx, to.String())
	if err != nil {
		return nil
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for _, err = conn.Write(query); err == nil; {
		var response []byte
		response, err = conn.ReadMsgHeader(nil)
		if err == nil && slices.Equal(response[:2], query[:2]) {
			return response
		}
	}
	return nil
}
