package clustersetdns

import (
	"context"
	"net"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"causeway/internal/share"
)

const (
	// maxDatagram avoids fragmentation on any path.
	maxDatagram    = 1232
	maxConnections = 1024
)

// Serve answers queries until ctx ends, and closes the sockets.
func Serve(ctx context.Context, imports Imports, udp net.PacketConn, tcp net.Listener) error {
	tasks, running := errgroup.WithContext(ctx)
	context.AfterFunc(running, func() {
		_ = udp.Close()
		_ = tcp.Close()
	})
	tasks.Go((&dns.Server{PacketConn: udp, UDPSize: maxDatagram, Handler: handler{imports, true}}).ActivateAndServe)
	tasks.Go((&dns.Server{Listener: share.Listener(tcp, maxConnections), Handler: handler{imports, false}}).ActivateAndServe)
	if err := tasks.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

type handler struct {
	imports Imports
	udp     bool
}

func (h handler) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	m, size := Respond(h.imports, query), dns.MinMsgSize
	if opt := query.IsEdns0(); opt != nil {
		if size = min(int(opt.UDPSize()), maxDatagram); opt.Version() != 0 {
			m = new(dns.Msg).SetRcode(query, dns.RcodeBadVers)
		}
		m.SetEdns0(maxDatagram, false)
	}
	if !h.udp {
		size = dns.MaxMsgSize
	}
	m.Truncate(size)
	// Over TCP there is nothing larger to retry with.
	m.Truncated = m.Truncated && h.udp
	_ = w.WriteMsg(m) // the client retries
}
