package api

import (
	"time"

	"causeway/identity"
)

// Members is a node's view of gossip membership and liveness.
type Members struct {
	// Enabled is false if there is no gossip key, in which case no other field is
	// set.
	Enabled bool `json:"enabled"`
	// Pools lists this node's cluster pool and, if it is a speaker, the mesh
	// pool.
	Pools []Pool `json:"pools"`
	// Speakers lists the known speakers of each cluster.
	Speakers map[string][]string `json:"speakers"`
	Nodes    []NodeLiveness      `json:"nodes"`
	Clusters []identity.Reach    `json:"clusters"`
	// Transitions lists the last 20 node and cluster state changes, newest first.
	Transitions []Transition `json:"transitions"`
}

// Pool is a group of nodes that watch each other.
type Pool struct {
	Name    string   `json:"name"` // cluster or mesh
	Label   string   `json:"label"`
	Members []Member `json:"members"`
	// Health is memberlist's awareness score. 0 is best; higher values mean that
	// this node itself is slow.
	Health int `json:"health"`
	// ProbeInterval and ProbeTimeout are the effective values, in milliseconds.
	ProbeInterval int64 `json:"probeIntervalMs"`
	ProbeTimeout  int64 `json:"probeTimeoutMs"`
}

// Member is a node in a gossip pool.
type Member struct {
	Node    string `json:"node"` // CLUSTER/NODE
	Address string `json:"address"`
	// RTT of the last probes, in milliseconds; 0 if not measured yet.
	RTT float64 `json:"rttMs"`
	// LastAck is when the member last acknowledged a UDP probe from this node.
	LastAck time.Time `json:"lastAck,omitzero"`
	// UDPBlocked is true if the member responds only over TCP.
	UDPBlocked bool `json:"udpBlocked,omitempty"`
	Here       bool `json:"here,omitempty"`
}

// NodeLiveness is a node's liveness row with additional gossip state.
type NodeLiveness struct {
	identity.Liveness
	Address string `json:"address"`
	// Member is true if the node currently shares a pool with this node.
	Member  bool `json:"member"`
	Speaker bool `json:"speaker"`
	// RTT to the node in milliseconds, measured or estimated from network
	// coordinates; 0 if unknown.
	RTT float64 `json:"rttMs"`
	// Suspicion describes any anomaly that this node's own probes currently
	// detect.
	Suspicion string `json:"suspicion,omitempty"`
	// Key is the fingerprint of the gossip key that the node encrypts with.
	Key  string `json:"key,omitempty"`
	Here bool   `json:"here,omitempty"`
}

// Transition is a state change of a node (CLUSTER/NODE) or cluster.
type Transition struct {
	At      time.Time `json:"at"`
	Subject string    `json:"subject"`
	From    string    `json:"from"`
	To      string    `json:"to"`
	Reason  string    `json:"reason,omitempty"`
	By      string    `json:"by,omitempty"`
}

// DrainResult is the result of draining or undraining a node.
type DrainResult struct {
	Draining bool `json:"draining"`
	// Told counts the nodes that acknowledged the change.
	Told int `json:"told"`
	// Backends counts this node's backends that were drained or undrained.
	Backends int `json:"backends"`
}

// KeyringRequest changes the mesh's gossip keys.
type KeyringRequest struct {
	// Action is list, add, use or remove.
	Action string `json:"action"`
	// Key is the key to add: 32 bytes in base64. If it is empty, a key is
	// generated.
	Key string `json:"key,omitempty"`
	// Fingerprint of the key to use or remove.
	Fingerprint string `json:"fingerprint,omitempty"`
}

// Keyring is the state of the mesh's gossip keys. The keys themselves are never shown.
type Keyring struct {
	Keys []GossipKey `json:"keys"`
}

// GossipKey is one of the mesh's gossip keys.
type GossipKey struct {
	// Fingerprint is a prefix of the key's SHA-256 hash, in hex.
	Fingerprint string `json:"fingerprint"`
	Primary     bool   `json:"primary"` // this node encrypts with it
	// Held counts the nodes known to have the key, Used those that encrypt with
	// it, and Alive all live nodes.
	Held  int `json:"held"`
	Used  int `json:"used"`
	Alive int `json:"alive"`
}
