package server

import (
	"causeway/tunnel/transit"
)

var (
	metricHubState = describe("hub_path_state",
		"1 for the state of the path to a peer behind a hub: up, hub-unreachable, peer-unreachable, denied or unknown.",
		"peer_cluster", "hub", "state")
	metricHubBytes = describe("hub_relayed_bytes_total",
		"Bytes of pod traffic that this transit node relayed between a peer and the other peers, as their hub.",
		"peer_cluster", "direction")
	metricHubStreams = describe("hub_relayed_streams",
		"Open connections that this transit node relays from other peers to a peer's etcd and peering API.", "peer_cluster")
)

func (e emitter) hubs(s *transit.Status) {
	for _, p := range s.Peers {
		if p.Hub != "" {
			e.gauge(metricHubState, 1, p.Cluster, p.Hub, p.HubState)
		}
		if p.Spoke && s.Relay {
			e.counter(metricHubBytes, p.RelayedToBytes, p.Cluster, "out")
			e.counter(metricHubBytes, p.RelayedFromBytes, p.Cluster, "in")
			e.gauge(metricHubStreams, float64(p.RelayedStreams), p.Cluster)
		}
	}
}
