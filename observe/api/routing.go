package api

import (
	"cmp"
	"fmt"
	"slices"
)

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
	// Fallbacks counts the native paths that have failed since the agent started.
	Fallbacks uint64 `json:"fallbacks"`
	// Nodes has the cluster's other nodes, sorted by name.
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

// To returns the entry of the named node, or the zero value.
func (r *Routing) To(node string) NodeRouting {
	i, ok := slices.BinarySearchFunc(r.Nodes, node, func(n NodeRouting, name string) int { return cmp.Compare(n.Name, name) })
	if !ok {
		return NodeRouting{}
	}
	return r.Nodes[i]
}
