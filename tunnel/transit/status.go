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
	// RTT is the round-trip time to the peer's nearest transit node.
	RTT time.Duration `json:"rtt,omitempty"`
	// Via lists the local transit nodes that have a working link.
	Via []string `json:"via,omitempty"`
	// Error says why the path is down, or why it does not use UDP.
	Error string `json:"error,omitempty"`

	// The rest is set only on a transit node. Bytes count pod traffic.
	Links         []LinkStatus `json:"links,omitempty"`
	Streams       int          `json:"streams,omitempty"`
	SentBytes     uint64       `json:"sentBytes,omitempty"`
	ReceivedBytes uint64       `json:"receivedBytes,omitempty"`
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
