package relay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// This file has what a transit node does for a peer behind a hub. Such a peer has
// no links of its own, and uses those to the hub's cluster, the gateway.

// maxGatewayGuests limits the streams that arrive through one gateway from
// clusters that are not connected yet.
const maxGatewayGuests = 64

// detour is the path to a peer through a hub.
type detour struct {
	peer *peer
	name wire.NodeID
	// via is the hub's name. gateway is nil if that is not a transit peer.
	via     string
	gateway *peer
	// busyAt is the last tick with traffic, as from clock.
	busyAt atomic.Int64
}

// gatewayState is the part of a peer that is used if it is a hub.
type gatewayState struct {
	// behind lists the paths through it, and origins has them by the ID that
	// the hub puts in their frames.
	behind  atomic.Pointer[[]*detour]
	origins [256]atomic.Pointer[detour]
	guests  atomic.Int64
}

// routeTable has the last responses on one link. It is replaced, not modified.
type routeTable map[wire.NodeID]wire.Route

func (p *path) routeTo(cluster wire.NodeID) wire.Route {
	if table := p.routes.Load(); table != nil {
		return (*table)[cluster]
	}
	return wire.Route{}
}

// configureDetours connects the peers that are behind a hub with their gateways.
func configureDetours(peers []*peer, settings []transit.Peer) {
	behind := map[*peer][]*detour{}
	for i, p := range peers {
		via := settings[i].Hub
		if via == "" {
			p.detour.Store(nil)
			continue
		}
		var gateway *peer
		isGateway := func(s transit.Peer) bool { return s.Cluster == via && s.Hub == "" }
		if j := slices.IndexFunc(settings, isGateway); j >= 0 {
			gateway = peers[j]
		}
		d := p.detour.Load()
		if d == nil || d.via != via || d.gateway != gateway {
			d = &detour{peer: p, name: wire.IDOf(p.cluster), via: via, gateway: gateway}
			p.detour.Store(d)
		}
		behind[gateway] = append(behind[gateway], d)
	}
	for _, p := range peers {
		p.behind.Store(new(behind[p]))
	}
}

func (p *peer) detours() []*detour {
	if all := p.behind.Load(); all != nil {
		return *all
	}
	return nil
}

// current reports whether d is still configured. d may be nil.
func (d *detour) current() bool {
	return d != nil && d.peer.detour.Load() == d && d.peer.ctx.Err() == nil
}

// queryRoutes follows each probe of a link to a hub, so that the responses are as
// recent as the link's own state.
func (p *peer) queryRoutes(link *path, now time.Time) {
	for part := range slices.Chunk(p.detours(), wire.MaxRoutes) {
		queries := make([]wire.RouteQuery, len(part))
		for i, d := range part {
			at := d.busyAt.Load()
			queries[i] = wire.RouteQuery{Cluster: d.name, Busy: at != 0 && clock(now)-at < int64(busyFor)}
		}
		link.signal(wire.Reach, wire.EncodeQueries(queries))
	}
}

// learnRoutes keeps a hub's responses about the configured peers, and no others.
func (p *peer) learnRoutes(link *path, routes []wire.Route) {
	received := routeTable{}
	table := routeTable{}
	for _, r := range routes {
		received[r.Cluster] = r
	}
	for _, d := range p.detours() {
		r, ok := received[d.name]
		if !ok {
			r = link.routeTo(d.name)
		} else if r.ID != 0 {
			p.origins[r.ID].Store(d)
		}
		table[d.name] = r
	}
	if before := link.routes.Load(); before == nil || !maps.Equal(*before, table) {
		link.routes.Store(&table)
	}
}

// receiveRelayed delivers frames that a hub has passed on. The hub could name any
// peer behind it as their source, but WireGuard authenticates them.
func (p *peer) receiveRelayed(h wire.Header, run wire.Run) {
	d := p.origins[h.Peer].Load()
	if !d.current() {
		p.hub.drops.add(dropNotRelayed, run.Len())
		return
	}
	h.Peer = d.peer.id
	d.peer.received.Add(uint64(len(run.Bytes)))
	p.hub.toNode(h, run, true)
}

func (d *detour) links() []*path {
	if d.gateway == nil {
		return nil
	}
	return *d.gateway.links.Load()
}

// send picks among the hub's transit nodes that reach the peer.
func (d *detour) send(h wire.Header, run wire.Run) {
	var best *path
	var top rank
	for _, link := range d.links() {
		route := link.routeTo(d.name)
		if route.ID == 0 || link.closed() {
			continue
		}
		r := link.rank(h, d.gateway.classOf(link), 0)
		if !carries(route) {
			r = rank{order: 1} // the last resort
		}
		if r.above(top) {
			best = link
			top = r
			h.Peer = route.ID
		}
	}
	h.Kind = wire.Handover
	if best == nil {
		d.peer.hub.drops.add(dropNoPath, run.Len())
	} else if best.forward(h, run) {
		d.peer.sent.Add(uint64(len(run.Bytes)))
	}
}

func carries(r wire.Route) bool {
	return r.ID != 0 && (r.State == wire.RouteTCP || r.State == wire.RouteUDP)
}

// tick returns the best path through the hub, or why there is none.
func (d *detour) tick(now time.Time) (best reach) {
	best.why = detourNoHub
	if d.gateway != nil {
		best.why = detourHubDown
	}
	for _, link := range d.links() {
		if link.kind == forStreams || !link.working() {
			continue
		}
		route := link.routeTo(d.name)
		if !carries(route) {
			best.why = max(best.why, stateOf(route))
			continue
		}
		r := reach{class: classUDP, rtt: link.roundTrip() + time.Duration(route.RTT)*wire.RTTUnit}
		if route.State == wire.RouteTCP || d.gateway.reach.class == classTCP {
			r.class = classTCP
		}
		if r.better(best) {
			best = r
		}
	}
	if best.class != classDown {
		best.why = 0
		d.peer.rtt.Store(int64(best.rtt))
	}
	busy := d.peer.busy.Swap(false)
	if busy {
		d.busyAt.Store(clock(now))
	}
	if d.gateway != nil && (busy || best.why == detourSilent) {
		mark(&d.gateway.busy)
	}
	if before := d.peer.reach; best.class != before.class || best.why != before.why {
		d.peer.hub.log.Info("the path through a hub changed", "peer", d.peer.cluster, "hub", d.via,
			"state", best.why.String(), "transport", best.class.transport())
	}
	d.peer.reach = best
	return best
}

// dial opens a stream to one of the peer's services.
func (d *detour) dial(ctx context.Context, request wire.Request) (net.Conn, error) {
	if d.gateway == nil {
		return nil, errors.New(detourNoHub.explain(d.peer.hub.self.Cluster, d.via, d.peer.cluster))
	}
	request.Cluster = d.peer.cluster
	return d.gateway.dialThrough(ctx, request, d.peer.roundTrip())
}

// dialThrough asks p to relay a stream to request.Cluster. rtt is that of the
// whole path, or 0.
func (p *peer) dialThrough(ctx context.Context, request wire.Request, rtt time.Duration) (net.Conn, error) {
	links := p.streamLinks()
	if len(links) == 0 {
		return nil, fmt.Errorf("transit node %s has no link to the hub %s: %s",
			p.hub.self.Node, p.cluster, p.noLinkReason(forStreams))
	}
	return openStream(ctx, links, max(rtt, links[0].roundTrip()), wire.Request{
		Purpose: wire.ForRelay, Cluster: request.Cluster, Service: request.Service, Address: request.Address,
	})
}

// serveRelayed accepts a stream that a hub has passed on, if this cluster is
// connected with its source through that hub, or has offered to be.
func (p *peer) serveRelayed(ctx context.Context, stream net.Conn, request wire.Request) {
	h := p.hub
	t := p.hub.tables.Load()
	var d *detour
	if source := t.peer(request.Cluster); source != nil {
		d = source.detour.Load()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	switch {
	case d != nil && d.gateway == p:
		defer context.AfterFunc(d.peer.ctx, func() {
			// A connect replaces a stale record of its source, and must still get
			// its response. The stream then counts as a guest's.
			if request.Service == string(transit.PeeringAPI) && h.tables.Load().hasOffer(p.cluster) {
				wait.Sleep(ctx, guestLifetime)
			}
			cancel()
		})()
	case request.Service != string(transit.PeeringAPI):
		h.drops.add(dropUnauthenticated, 1)
		h.respond(stream, fmt.Errorf("cluster %s %w %s, and is not connected with %s through it",
			h.self.Cluster, transit.ErrNoOffer, p.cluster, wire.Printable(request.Cluster, 63)))
		return
	case !t.hasOffer(p.cluster):
		h.drops.add(dropUnauthenticated, 1)
		h.respond(stream, fmt.Errorf("cluster %s %w %s: it needs an unused token from token create --via %[3]s, "+
			"or a Peering with spec.via: %[3]s", h.self.Cluster, transit.ErrNoOffer, p.cluster))
		return
	default:
		defer p.guests.Add(-1)
		if p.guests.Add(1) > maxGatewayGuests {
			h.drops.add(dropOverLimit, 1)
			h.respond(stream, fmt.Errorf("too many clusters are connecting to %s", h.self.Cluster))
			return
		}
		defer time.AfterFunc(guestLifetime, cancel).Stop()
	}
	h.splice(ctx, stream, func(ctx context.Context) (net.Conn, error) { return h.dialService(ctx, request) })
}

func (t *tables) hasOffer(hub string) bool { return time.Now().Before(t.offers[hub]) }

// offersOf returns until when guests may arrive through each hub.
func offersOf(guests []transit.Guest) map[string]time.Time {
	offers := map[string]time.Time{}
	for _, g := range guests {
		if g.Hub != "" && g.Expires.After(offers[g.Hub]) {
			offers[g.Hub] = g.Expires
		}
	}
	return offers
}
