package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// maxStreams limits the streams that a peer has open through one transit node.
const maxStreams = 4096

func unmapped(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }

// serveTLS runs a link on an authenticated connection until either closes. raw
// is the TCP connection below conn.
func (p *peer) serveTLS(link *path, conn *tls.Conn, raw net.Conn) {
	defer link.cancel()
	// Closing a TLS connection instead could block on its last message.
	context.AfterFunc(link.ctx, func() { raw.Close() })
	socket := newTCPSocket(raw, p.hub.agent)
	if link.kind == overTCP {
		if carrier := carryOverTLS(link, conn, socket); p.attach(link) {
			carrier.run()
		}
		return
	}
	start := yamux.Server
	if link.dialed {
		start = yamux.Client
	}
	var err error
	watched := &watchedConn{Conn: conn}
	link.streams, err = start(watched, multiplexConfig(link.handshakeRTT))
	if err != nil || !p.attach(link) {
		return
	}
	p.hub.tasks.Go(func() { link.keepAlive(watched, socket.refresh) })
	for {
		stream, err := link.streams.Accept()
		// Rejected streams take memory until the peer closes them.
		if err != nil || p.multiplexed() > 3*maxStreams {
			return
		}
		p.hub.tasks.Go(func() { p.serveStream(link, stream) })
	}
}

// multiplexed returns the number of streams in both directions.
func (p *peer) multiplexed() (n int) {
	for _, link := range *p.links.Load() {
		if link.kind == forStreams {
			n += link.streams.NumStreams()
		}
	}
	return n
}

func (p *peer) serveStream(link *path, stream net.Conn) {
	defer stream.Close()
	defer p.streams.Add(-1)
	if p.streams.Add(1) > maxStreams {
		p.hub.drops.add(dropOverLimit, 1)
		p.hub.respond(stream, fmt.Errorf("the limit of %d streams is reached", maxStreams))
		return
	}
	switch request, err := readRequest(stream, link.roundTrip()); {
	case err != nil:
	case request.Purpose == wire.ForRelay:
		p.relayStream(link.ctx, stream, request)
	case request.Purpose == wire.ForRelayed:
		p.serveRelayed(link.ctx, stream, request)
	default:
		p.hub.splice(link.ctx, stream, func(ctx context.Context) (net.Conn, error) {
			return p.hub.dialService(ctx, request)
		})
	}
}

func readRequest(conn net.Conn, rtt time.Duration) (request wire.Request, err error) {
	if err := conn.SetReadDeadline(time.Now().Add(wire.Extend(connectTimeout, rtt))); err != nil {
		return request, err
	}
	if err := wire.ReadMessage(conn, &request); err != nil {
		return request, err
	}
	return request, conn.SetReadDeadline(time.Time{})
}

// respond accepts a request or reports a failure. It returns true if the
// connection stays open.
func (h *hub) respond(conn net.Conn, failure error) bool {
	response := wire.Response{Greeting: h.greeting()}
	if failure != nil {
		response.Error = wire.Printable(failure.Error(), 300)
		response.NoOffer = errors.Is(failure, wire.ErrNoOffer)
	}
	return wire.WriteMessage(conn, response) == nil && failure == nil
}

// splice responds to a stream request, and then copies between conn and the
// dialed connection until either closes or ctx is done.
func (h *hub) splice(ctx context.Context, conn net.Conn, dial func(context.Context) (net.Conn, error)) {
	other, err := dial(ctx)
	if err == nil {
		defer other.Close()
	}
	if !h.respond(conn, err) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var copies sync.WaitGroup
	for _, ends := range [][2]net.Conn{{conn, other}, {other, conn}} {
		copies.Go(func() {
			defer cancel()
			// Most streams are idle watches, so the buffer is small.
			_, _ = io.CopyBuffer(struct{ io.Writer }{ends[0]}, struct{ io.Reader }{ends[1]}, make([]byte, 16<<10))
		})
	}
	<-ctx.Done()
	past := time.Unix(1, 0)
	_ = conn.SetDeadline(past)
	_ = other.SetDeadline(past)
	copies.Wait()
}

// dialService connects to a service of this cluster. The request can only
// choose among the configured addresses.
func (h *hub) dialService(ctx context.Context, request wire.Request) (net.Conn, error) {
	addresses := slices.Clone(h.tables.Load().services[transit.Service(request.Service)])
	if len(addresses) == 0 {
		return nil, fmt.Errorf("transit node %s/%s knows no address for the service %.20q",
			h.self.Cluster, h.self.Node, request.Service)
	}
	if i := slices.Index(addresses, request.Address); i > 0 {
		addresses[0], addresses[i] = addresses[i], addresses[0]
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := transit.DialFirst(ctx, addresses, func(ctx context.Context, address string) (net.Conn, error) {
		return (&net.Dialer{KeepAliveConfig: wire.KeepAlive}).DialContext(ctx, "tcp", address)
	})
	if err != nil {
		return nil, fmt.Errorf("transit node %s/%s: %w", h.self.Cluster, h.self.Node, err)
	}
	return conn, nil
}

// dialPeer opens a stream to a peer's service for a local node.
func (h *hub) dialPeer(ctx context.Context, request wire.Request) (net.Conn, error) {
	p := h.tables.Load().peer(request.Cluster)
	if p == nil {
		return nil, fmt.Errorf("transit node %s does not know that peer yet", h.self.Node)
	}
	if d := p.detour.Load(); d != nil {
		return d.dial(ctx, request)
	}
	if request.Service == string(transit.Onward) {
		return p.dialThrough(ctx, wire.Request{Cluster: request.Address, Service: string(transit.PeeringAPI)}, 0)
	}
	links := p.streamLinks()
	if len(links) == 0 {
		return nil, fmt.Errorf("transit node %s has no link: %s", h.self.Node, p.noLinkReason(forStreams))
	}
	onward := wire.Request{Purpose: wire.ForStream, Service: request.Service, Address: request.Address}
	return openStream(ctx, links, links[0].roundTrip(), onward)
}

// openStream sends a request on the first control link that accepts it.
func openStream(ctx context.Context, links []*path, rtt time.Duration, request wire.Request) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, wire.Extend(connectTimeout, rtt))
	defer cancel()
	return wire.DialFirst(ctx, rtt, links, func(ctx context.Context, link *path) (net.Conn, error) {
		stream, err := link.streams.Open()
		if err != nil {
			return nil, err
		}
		_, err = wire.Ask(ctx, stream, request)
		return stream, err
	})
}

// streamLinks returns the links for streams in random order, starting with those to transit
// nodes that respond to probes. A stream is tried on the next after 100 ms plus 1.5 RTTs.
func (p *peer) streamLinks() []*path {
	links := *p.links.Load()
	var alive, others []*path
	for _, i := range rand.Perm(len(links)) {
		link := links[i]
		switch {
		case link.kind != forStreams || link.closed():
		case slices.ContainsFunc(links, func(l *path) bool { return l.id == link.id && l.up.Load() }):
			alive = append(alive, link)
		default:
			others = append(others, link)
		}
	}
	return append(alive, others...)
}
