package transit

import "time"

// Status is the state of a node's transit process. Durations are nanoseconds in
// JSON, and counters start at zero with each process.
type Status struct {
	// Running is false if the node does not use transit, or if Error says why
	// the process is not working.
	Running bool   `json:"running"`
	Error   string `json:"error,omitempty"`
	// Relay is true on a transit node, and Listen is its exposed address, if any.
	Relay  bool   `json:"relay,omitempty"`
	Listen string `json:"listen,omitempty"`
	// Relays lists the cluster's transit nodes, as seen from this node.
	Relays []RelayStatus `json:"relays,omitempty"`
	Peers  []PeerStatus  `json:"peers,omitempty"`
	// Drops counts dropped datagrams and rejected connections by reason.
	Drops map[string]uint64 `json:"drops,omitempty"`
}

// RelayStatus is the state of this node's session with a transit node.
type RelayStatus struct {
	Name    string        `json:"name"`
	Address string        `json:"address"`
	Up      bool          `json:"up"`
	RTT     time.Duration `json:"rtt,omitempty"`
}

// PeerStatus is the state of the path to a peer.
type PeerStatus struct {
	Cluster string `json:"cluster"`
	// Up is true if this node reaches a transit node that has a working link.
	Up bool `json:"up"`
	// Transport carries pod traffic: UDP or TCP. It is empty if not Up.
	Transport string `json:"transport,omitempty"`
	// Reason says why that transport is used: one of the Reason constants.
	Reason string `json:"reason,omitempty"`
	// UDPLoss is the fraction of packets that UDP loses in its worse direction:
	// of the last 10 s or, while UDP is avoided, of the last test.
	UDPLoss float64 `json:"udpLoss,omitempty"`
	// RTT is the round-trip time to the peer's nearest transit node.
	RTT time.Duration `json:"rtt,omitempty"`
	// Via lists the local transit nodes that have a working link.
	Via []string `json:"via,omitempty"`
	// Error says why the path is down, or why it does not use UDP.
	Error string `json:"error,omitempty"`

	// Hub is the cluster through which the peer is reached, if any. HubState is then
	// one of the Hub constants.
	Hub      string `json:"hub,omitempty"`
	HubState string `json:"hubState,omitempty"`
	// Spoke is true if this cluster is a hub for the peer.
	Spoke bool `json:"spoke,omitempty"`

	// The rest is set only on a transit node. Bytes count pod traffic.
	Links         []LinkStatus `json:"links,omitempty"`
	Streams       int          `json:"streams,omitempty"`
	SentBytes     uint64       `json:"sentBytes,omitempty"`
	ReceivedBytes uint64       `json:"receivedBytes,omitempty"`
	// For a spoke: the pod traffic relayed from it and to it, and the other
	// spokes' open streams to it.
	RelayedFromBytes uint64 `json:"relayedFromBytes,omitempty"`
	RelayedToBytes   uint64 `json:"relayedToBytes,omitempty"`
	RelayedStreams   int    `json:"relayedStreams,omitempty"`
}

// The values of PeerStatus.HubState.
const (
	HubUp              = "up"
	HubUnreachable     = "hub-unreachable"  // No link to the hub works.
	HubPeerUnreachable = "peer-unreachable" // The hub reports that it has no link to the peer.
	HubDenied          = "denied"           // The hub does not relay for one of the clusters.
	HubUnknown         = "unknown"          // The hub, or this cluster's transit nodes, have not reported.
)

// The values of PeerStatus.Reason.
const (
	ReasonPreferred  = "preferred"   // UDP works.
	ReasonForced     = "forced"      // The peering allows one transport.
	ReasonUDPDown    = "udp-down"    // No UDP link works.
	ReasonUDPLoss    = "udp-loss"    // UDP loses far more than TCP.
	ReasonUDPPoliced = "udp-policed" // UDP's loss rises with its rate.
	ReasonTCPDown    = "tcp-down"    // UDP is worse, but no TCP link works.
	ReasonHub        = "hub"         // The links on each side of the hub have their own reason.
)

// AvoidsUDP reports whether traffic uses TCP because that was measured to be better.
func (p PeerStatus) AvoidsUDP() bool {
	return p.Reason == ReasonUDPLoss || p.Reason == ReasonUDPPoliced
}

// LinkStatus is the state of one link to a peer's transit node.
type LinkStatus struct {
	Transport string `json:"transport"`
	// Control is true for a link that carries streams instead of pod traffic.
	Control bool `json:"control,omitempty"`
	// Remote is the name of the peer's transit node, and Address is the other
	// end as seen from here: often a load balancer or NAT router.
	Remote  string `json:"remote"`
	Address string `json:"address"`
	// Proxied is true if Address is that of an HTTP proxy.
	Proxied bool `json:"proxied,omitempty"`
	// Connections is the number of working connections of a TCP link for pod traffic.
	Connections int `json:"connections,omitempty"`
	// Dialed is true if this node opened the link.
	Dialed        bool          `json:"dialed,omitempty"`
	Up            bool          `json:"up"`
	RTT           time.Duration `json:"rtt,omitempty"`
	Since         time.Time     `json:"since"`
	SentBytes     uint64        `json:"sentBytes,omitempty"`
	ReceivedBytes uint64        `json:"receivedBytes,omitempty"`
}

// Peer returns the status of a peer. It is not Up if the process does not know it.
func (s Status) Peer(cluster string) PeerStatus {
	for _, p := range s.Peers {
		if p.Cluster == cluster {
			return p
		}
	}
	if s.Error != "" {
		return PeerStatus{Cluster: cluster, Error: s.Error}
	}
	return PeerStatus{Cluster: cluster, Error: "transit is not configured for it yet"}
}
