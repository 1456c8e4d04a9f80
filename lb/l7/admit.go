package l7

import (
	"net/netip"
	"time"

	"causeway/internal/share"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/lb/routing/proxyrecord"
)

// overShare is the drop reason for a connection that gets no socket.
const overShare = "proxy connection limit"

// admit counts a new connection against its peer's share, or rejects it.
//
// Beyond the share, it replaces the oldest idle HTTP connection of a client that holds at least as
// many sockets, and over 1/64 of all. DNS over TCP counts here too, while over UDP the heaviest
// pod's oldest query gives way.
func (p *proxy) admit(c *connection) bool {
	// The peer of a redirected connection may be its server, so the anonymous
	// client holds it until the real one is known.
	var owner netip.Addr
	if p.cfg.Gateway || !p.isRedirected(c.client.Frontend) {
		owner = p.ownerOf(&c.client)
	}
	return p.charge(c, owner)
}

// charge moves a connection to owner's share, or rejects it.
func (p *proxy) charge(c *connection, owner netip.Addr) bool {
	p.conns.sockets.Release(&c.slot)
	if p.conns.take(&c.slot, owner, share.New) {
		return true
	}
	if p.cfg.Gateway {
		p.observer.Rejected(overShare)
	}
	if p.records.Admit() {
		p.records.Add(p.rejectionRecord(&c.client))
	}
	reset(c.client.Conn)
	return false
}

func (p *proxy) rejectionRecord(client *exchange.Client) *proxyrecord.Record {
	r := &proxyrecord.Record{
		End: time.Now(), Client: client.Address, Frontend: client.Frontend, Local: overShare,
	}
	if o := client.Original; o != nil {
		server := o.Peer
		r.Ingress = client.Address.Addr() != o.Pod
		if r.Ingress {
			server = o.Pod
		}
		r.Redirected = true
		r.Backend = netip.AddrPortFrom(server, o.Port)
	} else if port, ok := p.table.Frontend(client.Frontend); ok {
		r.Service = port.Key().Service
	}
	return r
}

// ownerOf returns the address whose share a client uses. On the internet, one
// subscriber has a whole /64. Inside the cluster, many pods share one.
func (p *proxy) ownerOf(client *exchange.Client) netip.Addr {
	a := client.Address.Addr()
	if p.cfg.Gateway && a.Is6() {
		if at, _ := p.filters.Index.Frontend(client.Frontend); !at.Internal {
			return netip.PrefixFrom(a, 64).Masked().Addr()
		}
	}
	return a
}

// resources returns the use of the shared resources, for the proxy's status.
func (p *proxy) resources() (sockets, queries state.Usage) {
	p.conns.upstreams.pruneIfDue(reportPruneDelay)
	if !p.cfg.Gateway {
		queries = state.Usage(p.dns.Usage())
	}
	return state.Usage(p.conns.sockets.Usage()), queries
}
