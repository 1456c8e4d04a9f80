package relay

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"sync/atomic"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// This file has what a transit node does when its cluster is a hub: it passes
// frames and streams between two peers, its spokes. detour.go has the spokes' side.
// The type hub is unrelated, and is any transit node.

// maxRelayedStreams limits the streams that all spokes together open to one spoke.
// The rest of its maxStreams is left for the hub's own.
const maxRelayedStreams = maxStreams / 2

// spoke is a peer's permission to reach the other peers that have one.
type spoke struct {
	peer *peer
	// ctx ends when the permission is withdrawn, which closes the streams.
	ctx      context.Context
	withdraw context.CancelFunc
	// route is the response to queries about this peer, as of the last tick.
	route atomic.Pointer[wire.Route]
	// from and to count the bytes relayed from this peer, and to it.
	from, to atomic.Uint64

	mu sync.Mutex
	// streams counts the open streams to this peer, by source.
	streams map[string]int
	total   int
}

// configureSpokes grants and withdraws permissions, and returns them by name.
func configureSpokes(peers []*peer, settings []transit.Peer) map[wire.NodeID]*spoke {
	spokes := map[wire.NodeID]*spoke{}
	for i, p := range peers {
		s := p.spoke.Load()
		if !settings[i].Spoke || settings[i].Hub != "" { // A path has at most one hub.
			p.spoke.Store(nil)
			if s != nil {
				s.withdraw()
			}
			continue
		}
		if s == nil {
			s = &spoke{peer: p, streams: map[string]int{}}
			s.ctx, s.withdraw = context.WithCancel(p.ctx)
			s.publish(reach{})
			p.spoke.Store(s)
		}
		spokes[wire.IDOf(p.cluster)] = s
	}
	return spokes
}

// publish updates the response to queries about the spoke.
func (s *spoke) publish(r reach) {
	state := wire.RouteUDP
	switch r.class {
	case classDown:
		state = wire.RouteDown
	case classTCP:
		state = wire.RouteTCP
	}
	s.route.Store(&wire.Route{ID: s.peer.id, State: state, RTT: uint16(min(r.rtt/wire.RTTUnit, math.MaxUint16))})
}

// answerQueries responds to a peer's queries. A peer without permission learns
// nothing about the others.
func (p *peer) answerQueries(link *path, queries []wire.RouteQuery) {
	own := p.spoke.Load()
	spokes := p.hub.tables.Load().spokes
	mark(&link.queried)
	routes := make([]wire.Route, len(queries))
	for i, q := range queries {
		switch to := spokes[q.Cluster]; {
		case own == nil:
			routes[i].State = wire.RouteDenied
		case to == nil || to == own:
			routes[i].State = wire.RouteUnknown
		default:
			routes[i] = *to.route.Load()
			if q.Busy {
				mark(&to.peer.busy)
			}
		}
		routes[i].Cluster = q.Cluster
	}
	link.signal(wire.Reach, wire.EncodeRoutes(routes))
}

// relayFrames passes a peer's frames on to the spoke that they name. They leave
// as Relayed, which no transit node passes to another cluster, so they cannot loop.
func (p *peer) relayFrames(h wire.Header, run wire.Run) {
	from := p.spoke.Load()
	to := (*spoke)(nil)
	if other := p.hub.tables.Load().byID[h.Peer]; other != nil && other != p {
		to = other.spoke.Load()
	}
	if from == nil || to == nil {
		p.hub.drops.add(dropNotRelayed, run.Len())
		return
	}
	mark(&to.peer.busy)
	h.Kind = wire.Relayed
	h.Peer = p.id
	if link := to.peer.bestLink(h); link == nil {
		p.hub.drops.add(dropNoPath, run.Len())
	} else if link.forward(h, run) {
		from.from.Add(uint64(len(run.Bytes)))
		to.to.Add(uint64(len(run.Bytes)))
	}
}

// relayStream connects a peer's stream to the spoke that its request names.
func (p *peer) relayStream(ctx context.Context, stream net.Conn, request wire.Request) {
	h := p.hub
	spokes := p.hub.tables.Load().spokes
	from := p.spoke.Load()
	to := spokes[wire.IDOf(request.Cluster)]
	if from == nil || to == nil || to == from {
		h.drops.add(dropNotRelayed, 1)
		state := detourNotRelayed
		if from == nil {
			state = detourDenied
		}
		h.respond(stream, errors.New(state.explain(p.cluster, h.self.Cluster, wire.Printable(request.Cluster, 63))))
		return
	}
	if !to.openSlot(p.cluster, len(spokes)-1) {
		h.drops.add(dropOverLimit, 1)
		h.respond(stream, fmt.Errorf("the hub %s relays too many streams to %s", h.self.Cluster, to.peer.cluster))
		return
	}
	defer to.closeSlot(p.cluster)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(from.ctx, cancel)()
	defer context.AfterFunc(to.ctx, cancel)()
	// The link's key determines the source, so one spoke cannot pose as another.
	onward := wire.Request{
		Purpose: wire.ForRelayed, Cluster: p.cluster, Service: request.Service, Address: request.Address,
	}
	h.splice(ctx, stream, func(ctx context.Context) (net.Conn, error) {
		links := to.peer.streamLinks()
		if len(links) == 0 {
			return nil, errors.New(detourPeerDown.explain(p.cluster, h.self.Cluster, to.peer.cluster))
		}
		return openStream(ctx, links, links[0].roundTrip(), onward)
	})
}

// openSlot counts a stream from one of the other spokes, and reports whether there
// was room. Half of the limit is divided among them, so that none can shut out
// another, and the other half goes to whoever comes first.
func (s *spoke) openSlot(from string, others int) bool {
	const half = maxRelayedStreams / 2
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.total >= maxRelayedStreams || (s.total >= half && s.streams[from] >= half/max(others, 1)) {
		return false
	}
	s.streams[from]++
	s.total++
	return true
}

func (s *spoke) closeSlot(from string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total--
	s.streams[from]--
	if s.streams[from] == 0 {
		delete(s.streams, from)
	}
}

func (s *spoke) describe(status *transit.PeerStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	status.RelayedFromBytes, status.RelayedToBytes, status.RelayedStreams = s.from.Load(), s.to.Load(), s.total
}
