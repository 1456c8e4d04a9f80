package relay

import (
	"fmt"
	"slices"

	"causeway/tunnel/transit"
)

func (c class) transport() string { return [...]string{"", transit.TCP, transit.UDP}[c] }

// status describes the transit nodes, and each peer as reached through them.
func (e *edge) status(peers []transit.Peer) (relays []transit.RelayStatus, paths []transit.PeerStatus) {
	uplinks := e.routes.Load().uplinks
	for _, u := range uplinks {
		status := transit.RelayStatus{Name: u.relay.Name, Address: u.relay.Address.String()}
		if p := u.path.Load(); p != nil && !p.closed() && p.up.Load() {
			status.Up = true
			status.RTT, _ = p.state()
		}
		relays = append(relays, status)
	}
	for _, peer := range peers {
		status, best := transit.PeerStatus{Cluster: peer.Cluster}, reach{}
		for i, u := range uplinks {
			r := u.reaches.Load()[peer.ID]
			if !relays[i].Up || r.class == classDown {
				continue
			}
			r.rtt += relays[i].RTT
			status.Via = append(status.Via, u.relay.Name)
			if r.class > best.class || r.class == best.class && r.rtt < best.rtt {
				best = r
			}
		}
		status.Up, status.Transport, status.RTT = best.class != classDown, best.class.transport(), best.rtt
		switch {
		case status.Up:
		case len(relays) == 0:
			status.Error = "this cluster has no transit node"
		case !slices.ContainsFunc(relays, func(r transit.RelayStatus) bool { return r.Up }):
			status.Error = fmt.Sprintf("no transit node of this cluster responds; check UDP port %d within the cluster",
				uplinks[0].relay.Address.Port())
		default:
			status.Error = "no transit node of this cluster has a link to the peer"
		}
		paths = append(paths, status)
	}
	return relays, paths
}

// describe adds the fields that are set only on a transit node.
func (p *peer) describe(status *transit.PeerStatus) {
	status.SentBytes, status.ReceivedBytes = p.sent.Load(), p.received.Load()
	status.Streams = p.multiplexed()
	var up [kinds]bool
	for _, link := range *p.links.Load() {
		if link.closed() {
			continue
		}
		rtt, _ := link.state()
		s := transit.LinkStatus{
			Transport: classOf(link).transport(), Control: link.kind == forStreams, Remote: link.remote.Node,
			Address: link.address.String(),
			Dialed:  link.dialed, Up: link.kind == forStreams || link.up.Load(), RTT: rtt, Since: link.since,
			SentBytes: link.sent.Load(), ReceivedBytes: link.received.Load(),
		}
		status.Links, up[link.kind] = append(status.Links, s), up[link.kind] || s.Up
	}
	switch {
	case !up[forStreams]:
		status.Error = p.noLinkReason(forStreams)
	case !up[overUDP] && p.settings.Load().allows(overUDP):
		status.Error = p.noLinkReason(overUDP)
	}
}

// noLinkReason explains why there is no link of a kind.
func (p *peer) noLinkReason(k kind) string {
	transport := "TCP"
	if k == overUDP {
		transport = "UDP"
	}
	switch failure := p.dialers[k].failure.Load(); {
	case len(p.settings.Load().addresses) == 0 && p.hub.self.Port == 0:
		return "neither cluster exposes a transit port"
	case len(p.settings.Load().addresses) == 0:
		return fmt.Sprintf("the peer has not connected to %s port %d", transport, p.hub.self.Port)
	case failure != nil:
		return (*failure).Error()
	}
	return "connecting over " + transport
}
