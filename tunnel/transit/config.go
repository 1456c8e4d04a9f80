package transit

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// UID is the user and group ID of the transit process. It differs from the
// proxies', so that neither can signal the other or read its files.
const UID = 64_733

// Config is everything that a node's transit process knows. The agent writes it
// to a file, so the process needs neither the agent nor etcd to keep working.
type Config struct {
	Self
	// Relays lists the cluster's transit nodes.
	Relays []Member `json:"relays"`
	// Peers lists the clusters that are reached through transit.
	Peers []Peer `json:"peers,omitempty"`

	// The rest is set only on a transit node.

	// Nodes lists the cluster's nodes, which alone may use the cluster port.
	Nodes  []Member `json:"nodes,omitempty"`
	Guests []Guest  `json:"guests,omitempty"`
	// Services has the addresses (host:port) to which streams may connect.
	Services map[Service][]string `json:"services,omitempty"`
	// Proxy is used to dial peers over TCP, unless it is nil.
	Proxy *Proxy `json:"proxy,omitempty"`
}

// Self holds the settings that change only with the agent's configuration.
type Self struct {
	Cluster string     `json:"cluster"`
	Node    string     `json:"node"`
	Address netip.Addr `json:"address"`
	// PrivateKey is the node's X25519 key. The Client sets it.
	PrivateKey [32]byte `json:"privateKey"`
	// Port is exposed to peers. If it is 0, the node only dials out.
	Port           uint16    `json:"port,omitempty"`
	ClusterPort    uint16    `json:"clusterPort"`
	ForwardPort    uint16    `json:"forwardPort"`
	WireGuardPorts [2]uint16 `json:"wireGuardPorts"`
}

// Member is a node of the local cluster.
type Member struct {
	Name string `json:"name"`
	// Key is its public X25519 key.
	Key []byte `json:"key"`
	// Address is a transit node's cluster port.
	Address netip.AddrPort `json:"address,omitzero"`
	// Preferred is true if a transit node was not chosen automatically.
	Preferred bool `json:"preferred,omitempty"`
}

// Peer is a cluster that is reached through transit.
type Peer struct {
	Cluster string `json:"cluster"`
	ID      uint8  `json:"id"`
	// Addresses lists the peer's exposed endpoints as host:port. If there are
	// none, the peer dials.
	Addresses []string `json:"addresses,omitempty"`
	// Keys are the secrets of the cluster pair. Links move to the first one, and
	// end when theirs is removed.
	Keys [][]byte `json:"keys,omitempty"`
	// Transport restricts pod traffic to UDP or TCP, unless it is empty.
	Transport string `json:"transport,omitempty"`
	// Hub names the peer through which this one is reached. Such a peer has neither
	// Addresses nor Keys.
	Hub string `json:"hub,omitempty"`
	// Spoke lets this peer reach the others that have it, with this cluster as
	// their hub.
	Spoke bool `json:"spoke,omitempty"`
	// Endpoints has the number of each of the peer's nodes; see
	// [EndpointAddress]. The Client sets it.
	Endpoints map[string]uint32 `json:"endpoints,omitempty"`
}

// Guest is the key of a token, which opens streams to the peering API only.
type Guest struct {
	Key     []byte    `json:"key"`
	Expires time.Time `json:"expires"`
	// Hub, if set, lets that peer relay other clusters' streams to the peering API.
	Hub string `json:"hub,omitempty"`
}

// IsRelay reports whether this node is a transit node.
func (c *Config) IsRelay() bool {
	return slices.ContainsFunc(c.Relays, func(m Member) bool { return m.Name == c.Node })
}

// ConfigFile returns the path of the Config in a node's transit directory.
func ConfigFile(dir string) string { return filepath.Join(dir, "config.json") }

// Socket returns the path of the socket on which the process reports its Status.
func Socket(dir string) string { return filepath.Join(dir, "sock") }

// ReadConfig reads the Config in a directory. The error is fs.ErrNotExist if
// the node does not use transit.
func ReadConfig(dir string) (*Config, error) {
	data, err := os.ReadFile(ConfigFile(dir))
	if err != nil {
		return nil, err
	}
	var cfg Config
	if err := json.Unmarshal(data, &cfg); err != nil {
		return nil, fmt.Errorf("read %s: %w", ConfigFile(dir), err)
	}
	return &cfg, nil
}
