package api

import (
	"context"
	"net/netip"
)

// PathHandover serves a Handover, if the agent has cluster.standby.
const PathHandover = "/v1/handover"

// Handover compares Causeway with Cilium's ClusterMesh.
type Handover struct {
	Cluster string `json:"cluster"`
	// Stage is standby, partial, active or finished.
	Stage string `json:"stage"`
	// Applied is the state that the datapath has, as in the ConfigMap. It is empty
	// during a change.
	Applied  string            `json:"applied,omitempty"`
	Services []HandoverService `json:"services"`
	// RealIPs lists the peers whose pods have their real IPs.
	RealIPs []string `json:"realIPs,omitempty"`
	// Open counts the TCP connections and hosts' UDP sockets that use ClusterMesh, and
	// Pinned those that cannot move. Connections has examples, the pinned ones first.
	Open        int                  `json:"open"`
	Pinned      int                  `json:"pinned"`
	Connections []HandoverConnection `json:"connections,omitempty"`
	// Incomplete says why connections may be missing.
	Incomplete string `json:"incomplete,omitempty"`
}

// HandoverService compares the backends that get a global Service's new connections.
type HandoverService struct {
	Name      string `json:"name"`
	TakenOver bool   `json:"takenOver"`
	// Import names the ServiceImport for which Cilium has derived the Service. Only
	// "clustermesh migrate mesh" sets it.
	Import string `json:"import,omitempty"`
	// Backends counts Causeway's, by IP.
	Backends     int      `json:"backends"`
	OnlyCilium   []string `json:"onlyCilium,omitempty"`
	OnlyCauseway []string `json:"onlyCauseway,omitempty"`
}

// HandoverConnection is a connection through ClusterMesh.
type HandoverConnection struct {
	From netip.AddrPort `json:"from"`
	To   netip.AddrPort `json:"to"`
	// Pod is NAMESPACE/NAME of the end in this cluster, if that is a pod.
	Pod string `json:"pod,omitempty"`
	// Pinned means that Cilium translates or proxies it, or that one end is no pod.
	Pinned bool `json:"pinned"`
	UDP    bool `json:"udp,omitempty"`
}

// Handover returns the comparison on the agent's node.
func (c *Client) Handover(ctx context.Context) (*Handover, error) {
	return get[*Handover](ctx, c, PathHandover)
}
