// Package state defines the stream of updates through which an agent configures
// L7 proxies.
//
// The agent serves the stream as JSON lines to the active proxy and to any that
// are draining. A proxy that loses its agent keeps using its last known state.
package state

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Knows is the query parameter set by a proxy that has synced before.
const Knows = "knows"

// KeysUID is the user and group ID of the pods' proxy once it holds keys. It is
// not the gateway proxy's, by which the datapath identifies that one.
const KeysUID = 64_732

// Update is one change, with exactly one field set. A stream starts with Reset.
// At Synced, the updates since Reset replace all earlier state.
type Update struct {
	Reset  bool `json:"reset,omitempty"`
	Synced bool `json:"synced,omitempty"`

	Self *Self `json:"self,omitempty"`

	Frontend     *lb.Frontend    `json:"frontend,omitempty"`
	FrontendGone *lb.FrontendKey `json:"frontendGone,omitempty"`

	Route     *lb.Route   `json:"route,omitempty"`
	RouteGone *lb.PortKey `json:"routeGone,omitempty"`

	Target     *lb.Target    `json:"target,omitempty"`
	TargetGone *lb.TargetKey `json:"targetGone,omitempty"`

	Client     *Client     `json:"client,omitempty"`
	ClientGone *netip.Addr `json:"clientGone,omitempty"`

	Cluster *Cluster `json:"cluster,omitempty"`

	Set     *policy.Set `json:"set,omitempty"`
	SetGone *policy.ID  `json:"setGone,omitempty"`

	// GatewayPolicy changes the policies that select the gateway proxy. A new proxy
	// gets them before Synced.
	GatewayPolicy *policy.GatewayUpdate `json:"gatewayPolicy,omitempty"`

	// Keys replaces the keys for TLS inspection. It is only sent on the proxy's own
	// socket, never by the agent's local API.
	Keys *inspection.Keys `json:"keys,omitempty"`

	// Routing changes a gateway row. The gateway proxy gets all but
	// announcements and those routes of Services that have no Filters. The pods'
	// proxy gets the routes that have a Service as a parent and, on its own socket,
	// the secret rows that those use. The ports and secret rows that a route names
	// are sent before it.
	Routing *routing.Change `json:"routing,omitempty"`
}

// Self is the node that the proxy is on.
type Self struct {
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	// Sources holds the source IPs of backend connections, at most one per family.
	Sources []netip.Addr `json:"sources,omitempty"`
	// Priority is the base SO_PRIORITY of backend connections, combined with the
	// client's identity. 0 disables the tag.
	Priority uint32 `json:"priority,omitempty"`
	// HostIdentity is the identity of clients other than local pods. If
	// WorldIdentity is set, it applies instead to those that are not the node
	// itself.
	HostIdentity  uint32 `json:"hostIdentity,omitempty"`
	WorldIdentity uint32 `json:"worldIdentity,omitempty"`
	// ClusterID, if set, makes the proxy tag clients from other nodes with their own
	// identity and identity.Masqueraded.
	ClusterID uint8 `json:"clusterID,omitempty"`
	// Pods holds this node's pod CIDRs.
	Pods []netip.Prefix `json:"pods,omitempty"`
	// Maps is the directory of the pinned BPF maps.
	Maps string `json:"maps,omitempty"`
	// Flows asks for a record of each request and DNS query.
	Flows bool `json:"flows,omitempty"`
}

// Client is a pod of this node.
type Client struct {
	Address  netip.Addr `json:"address"`
	Identity uint32     `json:"identity"`
	// Endpoint is "namespace/name".
	Endpoint string `json:"endpoint,omitempty"`
	// Workload is KIND/NAME of the pod's controller, if it has one.
	Workload string `json:"workload,omitempty"`
	// HiddenFrom has the clusters to which the pod's namespace is not exported,
	// separated by commas. The datapath drops its packets to them.
	HiddenFrom string `json:"hiddenFrom,omitempty"`
	// Checked is set by the proxy, for a backend that gets only the requests that have passed
	// a Service's authentication.
	Checked bool `json:"-"`
}

// Tag returns what the datapath learns about the client's connections. Only clients with the
// same tag may share one.
func (c Client) Tag() uint32 {
	if c.Checked {
		return c.Identity | identity.Checked
	}
	return c.Identity
}

// Cluster describes the network path to a cluster.
type Cluster struct {
	Name string `json:"name"`
	// RTT is the round-trip time in nanoseconds, or 0 if unknown.
	RTT time.Duration `json:"rtt,omitempty"`
}
