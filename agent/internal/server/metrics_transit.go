package server

import (
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

var (
	metricPath = describe("peer_path", "1 for the path to a peer: direct, public or transit.",
		"peer_cluster", "path")
	metricTransitUp = describe("transit_up",
		"1 if pod traffic to a transit peer uses this transport. Both are 0 while no link works.",
		"peer_cluster", "transport")
	metricTransitReason = describe("transit_transport_reason",
		"1 for why a peer has its transport: preferred, forced, udp-down, udp-loss, udp-policed, tcp-down or hub.",
		"peer_cluster", "reason")
	metricTransitLoss = describe("transit_udp_loss_ratio",
		"Fraction of packets lost over UDP to or from a transit peer. While UDP is avoided, that of its last test.",
		"peer_cluster")
	metricTransitNodes = describe("transit_nodes", "The cluster's transit nodes, by whether this node reaches them.",
		"state")
	metricTransitLinks = describe("transit_links",
		"Working links for pod traffic between this transit node and a peer.", "peer_cluster", "transport")
	metricTransitBytes = describe("transit_bytes_total", "Bytes of pod traffic that this transit node relayed.",
		"peer_cluster", "direction")
	metricTransitDenied = describe("transit_dropped_total",
		"Datagrams dropped and connections rejected by the transit process.", "reason")
)

func (e emitter) transit(s *api.Status) {
	transports := []string{transit.UDP, transit.TCP}
	for _, p := range s.Peers {
		if p.Path != "" {
			e.gauge(metricPath, 1, p.Name, string(p.Path))
		}
		if p.Transit == nil {
			continue
		}
		for _, transport := range transports {
			e.flag(metricTransitUp, p.Transit.Up && p.Transit.Transport == transport, p.Name, transport)
		}
		if p.Transit.Reason != "" {
			e.gauge(metricTransitReason, 1, p.Name, p.Transit.Reason)
		}
		if p.Transit.Reason != "" && p.Transit.Hub == "" {
			e.gauge(metricTransitLoss, p.Transit.UDPLoss, p.Name)
		}
	}
	if s.Transit == nil {
		return
	}
	e.hubs(s.Transit)
	up := 0
	for _, r := range s.Transit.Relays {
		if r.Up {
			up++
		}
	}
	e.gauge(metricTransitNodes, float64(up), "up")
	e.gauge(metricTransitNodes, float64(len(s.Transit.Relays)-up), "down")
	for reason, n := range s.Transit.Drops {
		e.counter(metricTransitDenied, n, reason)
	}
	if !s.Transit.Relay {
		return
	}
	for _, p := range s.Transit.Peers {
		e.counter(metricTransitBytes, p.SentBytes, p.Cluster, "out")
		e.counter(metricTransitBytes, p.ReceivedBytes, p.Cluster, "in")
		if p.Hub != "" {
			continue // The links are the hub's.
		}
		links := map[string]int{}
		for _, l := range p.Links {
			if l.Up && !l.Control {
				links[l.Transport]++
			}
		}
		for _, transport := range transports {
			e.gauge(metricTransitLinks, float64(links[transport]), p.Cluster, transport)
		}
	}
}
