package api

import "fmt"

// RoutingMode selects how pod traffic travels between the nodes of a cluster.
// Empty means RoutingTunnel.
type RoutingMode string

const (
	RoutingTunnel RoutingMode = "tunnel"
	RoutingHybrid RoutingMode = "hybrid" // native for each node pair that can carry it
)

// Check rejects an unknown mode.
func (m RoutingMode) Check() error {
	switch m {
	case "", RoutingTunnel, RoutingHybrid:
		return nil
	}
	return fmt.Errorf("%q is neither tunnel nor hybrid", string(m))
}

// Routing is a node's state in RoutingHybrid.
type Routing struct {
	Mode RoutingMode `json:"mode"`
	// Native and Tunneled count the cluster's other nodes. A node is native if
	// all IP families that it shares with this one are.
	Native   int `json:"native"`
	Tunneled int `json:"tunneled"`
	// Nodes has an entry for each of them, sorted by name.
	Nodes []NodeRouting `json:"nodes,omitempty"`
}

// NodeRouting is the path of pod traffic to another node of the cluster.
type NodeRouting struct {
	Name string `json:"name"`
	// IPv4 and IPv6 are the families that are routed natively.
	IPv4 bool `json:"ipv4,omitempty"`
	IPv6 bool `json:"ipv6,omitempty"`
	// Reason says why a family is tunneled. It is empty if none is.
	Reason string `json:"reason,omitempty"`
}
