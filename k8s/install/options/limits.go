package options

// Limits sizes the agents for a large mesh. 0 selects the agent's default.
type Limits struct {
	// --max-addresses: `NUMBER` of pod and node IPs in the mesh that fit in a node's BPF maps
	// +default: 1 << 19
	// +omitDefault
	// +min: 64
	// +max: 1 << 24
	// +agent: maps.addresses
	Addresses int `json:"addresses,omitempty"`

	// --max-backends: `NUMBER` of backends that fit, counted once for each Service port
	// +default: 1 << 18
	// +omitDefault
	// +min: 64
	// +max: 1 << 24
	// +agent: maps.backends
	Backends int `json:"backends,omitempty"`

	// --max-frontends: `NUMBER` of Service addresses and ports that fit
	// +default: 1 << 16
	// +omitDefault
	// +min: 64
	// +max: 1 << 24
	// +agent: maps.frontends
	Frontends int `json:"frontends,omitempty"`

	// --max-connections: `NUMBER` of connections in each of a node's connection tables; 0 sizes them by its
	//   memory and CPUs
	// +doc: Size of each connection table. By default it depends on the node's memory and CPUs
	// +min: 256
	// +max: 4_000_000
	// +agent: maps.connections
	Connections int `json:"connections,omitempty"`

	// --max-companion-memory: memory limit in `MIB` of each proxy and tunnel process; 0 is a quarter of the
	//   node's memory
	// +doc: Memory limit in MiB of each proxy and tunnel process. Default: a quarter of the node's memory
	// +min: 256
	// +max: 1 << 24
	// +agent: companions.memory
	CompanionMemory int `json:"companionMemory,omitempty"`

	// --max-peer-entries: `NUMBER` of etcd entries to import from each peer
	// +default: 250_000
	// +omitDefault
	// +min: 1000
	// +max: 1 << 26
	// +agent: peering.quota
	PeerEntries int `json:"peerEntries,omitempty"`
}
