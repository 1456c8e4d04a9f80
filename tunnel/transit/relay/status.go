package relay

import (
	"fmt"
	"slices"

	"causeway/tunnel/transit"
)

func (c class) transport() string {
	return [...]string{classAvoidedUDP: transit.UDP, classTCP: transit.TCP, classUDP: transit.UDP}[c]
}

// describe explains a verdict.
func (q quality) describe() string {
	if q.verdict == udpPoliced {
		return fmt.Sprintf("UDP is rate-limited: it lost %.0f%% of packets at a rate that TCP carried",
			100*q.loss.Float())
	}
	return fmt.Sprintf("UDP lost %.0f%% of packets at a rate that TCP carried", 100*q.loss.Float())
}

// explain says why a working path has its transport.
func explain(status *transit.PeerStatus, best class, udp quality, forced bool) {
	status.UDPLoss = udp.loss.Float()
	switch {
	case forced:
		status.Reason = transit.ReasonForced
	case best == classUDP:
		status.Reason = transit.ReasonPreferred
	case best == classAvoidedUDP:
		status.Reason = transit.ReasonTCPDown
	case udp.verdict == udpLossy:
		status.Reason, status.Error = transit.ReasonUDPLoss, udp.describe()
	case udp.verdict == udpPoliced:
		status.Reason, status.Error = transit.ReasonUDPPoliced, udp.describe()
	default:
		status.Reason = transit.ReasonUDPDown
	}
}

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
		status := transit.PeerStatus{Cluster: peer.Cluster}
		best := reach{}
		udp := quality{}
		status.Hub = peer.Hub
		status.Spoke = peer.Spoke
		var why detourState
		for i, u := range uplinks {
			r := u.reaches.Load()[peer.ID]
			if relays[i].Up {
				why = max(why, r.why)
			}
			if !relays[i].Up || r.class == classDown {
				continue
			}
			r.rtt += relays[i].RTT
			status.Via = append(status.Via, u.relay.Name)
			udp = udp.worse(r.udp)
			if r.better(best) {
				best = r
			}
		}
		status.Up, status.Transport, status.RTT = best.class != classDown, best.class.transport(), best.rtt
		switch {
		case status.Up:
			explain(&status, best.class, udp, peer.Transport != "")
		case len(relays) == 0:
			status.Error = "this cluster has no transit node"
		case !slices.ContainsFunc(relays, func(r transit.RelayStatus) bool { return r.Up }):
			status.Error = fmt.Sprintf("no transit node of this cluster responds; check UDP port %d within the cluster",
				uplinks[0].relay.Address.Port())
		default:
			status.Error = "no transit node of this cluster has a link to the peer"
		}
		if peer.Hub != "" {
			explainDetour(&status, e.self.Cluster, why)
		}
		paths = append(paths, status)
	}
	return relays, paths
}

// describe adds the fields that are set only on a transit node.
func (p *peer) describe(status *transit.PeerStatus) {
	status.SentBytes, status.ReceivedBytes = p.sent.Load(), p.received.Load()
	if p.detour.Load() != nil {
		return // The links are the hub's.
	}
	if s := p.spoke.Load(); s != nil {
		s.describe(status)
	}
	status.Streams = p.multiplexed()
	var up [kinds]bool
	var firsts []*path // the first path of each link
	for _, link := range *p.links.Load() {
		if link.closed() {
			continue
		}
		// Only a TCP link has several paths.
		i := slices.IndexFunc(firsts, func(l *path) bool { return link.kind == overTCP && sameLink(l, link) })
		if i < 0 {
			i = len(firsts)
			firsts = append(firsts, link)
			status.Links = append(status.Links, transit.LinkStatus{
				Transport: p.classOf(link).transport(), Control: link.kind == forStreams, Remote: link.remote.Node,
				Address: link.address.String(), Proxied: link.proxied, Dialed: link.dialed, Since: link.since,
			})
		}
		link.addTo(&status.Links[i])
		up[link.kind] = up[link.kind] || status.Links[i].Up
	}
	switch {
	case !up[forStreams]:
		status.Error = p.noLinkReason(forStreams)
	case status.Error != "" && status.Up: // It is avoided, and may fail under a test.
	case !up[overUDP] && p.settings.Load().allows(overUDP):
		status.Error = p.noLinkReason(overUDP)
	}
}

// addTo adds a path to the status of its link.
func (p *path) addTo(s *transit.LinkStatus) {
	s.SentBytes += p.sent.Load()
	s.ReceivedBytes += p.received.Load()
	if p.kind != forStreams && !p.up.Load() {
		return
	}
	if rtt := p.roundTrip(); !s.Up || rtt < s.RTT {
		s.Up = true
		s.RTT = rtt
	}
	if p.kind == overTCP {
		s.Connections++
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
