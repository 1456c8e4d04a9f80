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
	respond := func(w dns.ResponseWriter, query *dns.Msg) { Write(w, query, Respond(imports, query)) }
	return ServeHandler(ctx, dns.HandlerFunc(respond), udp, tcp)
}

// ServeHandler is Serve with another handler.
func ServeHandler(ctx context.Context, handler dns.Handler, udp net.PacketConn, tcp net.Listener) error {
	tasks, running := errgroup.WithContext(ctx)
	context.AfterFunc(running, func() {
		_ = udp.Close()
		_ = tcp.Close()
	})
	tasks.Go((&dns.Server{PacketConn: udp, UDPSize: maxDatagram, Handler: handler}).ActivateAndServe)
	tasks.Go((&dns.Server{Listener: share.Listener(tcp, maxConnections), Handler: handler}).ActivateAndServe)
	if err := tasks.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// Write sends the response m, truncated to the size that the client accepts.
func Write(w dns.ResponseWriter, query, m *dns.Msg) {
	udp := w.LocalAddr().Network() == "udp"
	size := dns.MinMsgSize
	if opt := query.IsEdns0(); opt != nil {
		size = min(int(opt.UDPSize()), maxDatagram)
		if opt.Version() != 0 {
			m = new(dns.Msg).SetRcode(query, dns.RcodeBadVers)
		}
		m.SetEdns0(maxDatagram, false)
	}
	if !udp {
		size = dns.MaxMsgSize
	}
	m.Truncate(size)
	// Over TCP there is nothing larger to retry with.
	m.Truncated = m.Truncated && udp
	_ = w.WriteMsg(m) // the client retries
}
