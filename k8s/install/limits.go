package install

// Limits sizes the agents for a large mesh. 0 selects the agent's default.
type Limits struct {
	// Addresses, Backends and Frontends set "maps" in the agent configuration.
	Addresses int `json:"addresses,omitempty"`
	Backends  int `json:"backends,omitempty"`
	Frontends int `json:"frontends,omitempty"`
	// PeerEntries sets peering.quota.
	PeerEntries int `json:"peerEntries,omitempty"`
	// Connections sets maps.connections.
	Connections int `json:"connections,omitempty"`
	// CompanionMemory sets companions.memory, in MiB.
	CompanionMemory int `json:"companionMemory,omitempty"`
}
