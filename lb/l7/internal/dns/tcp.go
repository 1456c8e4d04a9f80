package dns

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"causeway/lb/l7/gate"
)

// ServeTCP serves a client connection until either side closes it. Queries may
// be pipelined (RFC 7766, 6.2.1.1).
func (p *Proxy) ServeTCP(ctx context.Context, conn net.Conn, from netip.AddrPort, pass *gate.Pass) {
	onward, err := p.Dial(ctx, "tcp", from)
	if err != nil {
		return
	}
	defer onward.Close()
	client := &dns.Conn{Conn: conn}
	server := &dns.Conn{Conn: onward}
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer conn.Close()
		for {
			response, err := server.ReadMsgHeader(nil)
			if err == nil {
				v := pass.Verdict(from)
				p.record(v, from, response, false)
				_, err = client.Write(p.admitResponse(v, response))
			}
			if err != nil {
				return
			}
		}
	}()
	for err == nil {
		var query []byte
		if query, err = client.ReadMsgHeader(nil); err != nil {
			break
		}
		v := pass.Verdict(from)
		if allowed, refusal := checkQuery(v, query); allowed {
			_, err = server.Write(query)
		} else {
			p.recordDenial(v, from, query, refusal)
			if refusal != nil {
				_, err = client.Write(refusal)
			}
		}
	}

	if half, ok := onward.(*net.TCPConn); ok {
		half.CloseWrite()
	}
	onward.SetReadDeadline(time.Now().Add(responseTimeout))
	<-answered
}
