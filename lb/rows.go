// Package lb models services and their backends. It merges services across
// clusters, and decides which backends a frontend may use and in what order of
// preference. It transforms table rows and does no I/O.
package lb

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"causeway/internal/l4"
)

// Name is a service's namespace and name, which is its identity across clusters.
type Name struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
}

func (n Name) String() string { return n.Namespace + "/" + n.Name }

// Affinity selects which clusters' backends a global service prefers.
type Affinity string

const (
	AffinityNone   Affinity = "none"
	AffinityLocal  Affinity = "local"
	AffinityRemote Affinity = "remote"
)

// ServicePort maps a service port to a backend port.
type ServicePort struct {
	Name     string      `json:"name,omitempty"`
	Protocol l4.Protocol `json:"protocol"`
	Port     uint16      `json:"port"`
	// TargetPort is the port of the selected backends. On Kubernetes it is 0 for a named port,
	// whose number comes from the slices.
	TargetPort uint16 `json:"targetPort,omitempty"`
	// TargetName is that of a named port without Kubernetes. Each pod's label gives its number,
	// and TargetPort, unless it is 0, applies to the pods without the label.
	TargetName string `json:"targetName,omitempty"`
	// NodePort is served on the node IPs of the declaring cluster only; 0 means none.
	NodePort uint16 `json:"nodePort,omitempty"`
	// NodeAddress restricts NodePort to one IP, or to one family if it is 0.0.0.0
	// or ::. The zero value means all IPs. Only host ports set it.
	NodeAddress netip.Addr `json:"nodeAddress,omitzero"`
	// AppProtocol is the unparsed value from the manifest. It has at most 317 bytes.
	AppProtocol string `json:"appProtocol,omitempty"`
	// Controls are the access controls that peers must have to use the port's
	// backends; see [Service.WithControls].
	Controls Controls `json:"controls,omitempty"`
	// ControlSettings says how strict they must be.
	ControlSettings ControlSettings `json:"controlSettings,omitempty"`
}

// HostPortsPrefix and a pod's name are the name of the service that has its host ports. No
// Kubernetes Service has a dot in its name.
const HostPortsPrefix = "host-ports."

// Service is a row of the services table: one cluster's declaration of a service.
type Service struct {
	Cluster   string `json:"cluster"`
	ClusterID uint8  `json:"clusterID"`
	Name      Name   `json:"service"`
	// Global merges the service with those of the same name in other clusters.
	Global bool `json:"global"`
	// Shared offers this cluster's backends to other clusters. It requires Global.
	Shared     bool              `json:"shared"`
	Affinity   Affinity          `json:"affinity"`
	ClusterIPs []netip.Addr      `json:"clusterIPs"`
	Ports      []ServicePort     `json:"ports"`
	Selector   map[string]string `json:"selector,omitempty"`
	// Headless services have no cluster IP and may have no ports. DNS resolves
	// them directly to their backends.
	Headless bool `json:"headless,omitempty"`
	// PublishNotReady is publishNotReadyAddresses of a headless service. Its backends
	// stay in other clusters' DNS while they are unreachable.
	PublishNotReady bool `json:"publishNotReady,omitempty"`
	// ExternalIPs holds the load balancer IPs and Kubernetes external IPs. Only
	// the declaring cluster's nodes serve them.
	ExternalIPs []netip.Addr `json:"externalIPs,omitempty"`
	// RestrictedIPs are the ExternalIPs that accept external clients only from SourceRanges:
	// load balancer IPs with loadBalancerSourceRanges. Without any range, they accept none.
	RestrictedIPs []netip.Addr   `json:"restrictedIPs,omitempty"`
	SourceRanges  []netip.Prefix `json:"sourceRanges,omitempty"`
	// Unexposed are the addresses that its annotations exclude, and that kube-proxy would
	// serve. Node ports have no Address.
	Unexposed []FrontendKey `json:"-"`
	// InternalLocal restricts clients to backends on their own node
	// (internalTrafficPolicy Local), overriding all other settings.
	InternalLocal bool `json:"internalLocal,omitempty"`
	// ExternalLocal does the same for external clients (externalTrafficPolicy
	// Local), and preserves their source IP.
	ExternalLocal bool `json:"externalLocal,omitempty"`
	// HealthCheckNodePort is the HTTP port on which load balancers check whether a node has
	// backends; 0 means none. It must differ from every TCP node port.
	HealthCheckNodePort uint16 `json:"healthCheckNodePort,omitempty"`
	// SessionAffinity is how long a client keeps its backend after its last
	// connection, in seconds; 0 disables it.
	SessionAffinity uint32 `json:"sessionAffinity,omitempty"`
	// TrafficDistribution is the unparsed value from the manifest.
	TrafficDistribution string `json:"trafficDistribution,omitempty"`
	// Unready counts the pods that should be backends but are not ready, without a
	// rollout's surge. It is 0 without Kubernetes.
	Unready uint16 `json:"unready,omitempty"`
	// EnvoyPorts are the ports that Cilium redirects to its Envoy on this node.
	EnvoyPorts []uint16 `json:"-"`
	// Unexported tells peers that the cluster has backends that it cannot export.
	// The cluster's own row does not have it.
	Unexported bool `json:"unexported,omitempty"`
	// Slices has the manual EndpointSlices in a cluster without Kubernetes. Only the
	// cluster's own row has them.
	Slices []ManualSlice `json:"endpointSlices,omitempty"`
	// HasExport is set if a ServiceExport was applied in a cluster without Kubernetes, and
	// GlobalByExport if that has added AnnotationGlobal. Only the cluster's own row has them.
	HasExport      bool `json:"hasExport,omitempty"`
	GlobalByExport bool `json:"globalByExport,omitempty"`
	// Annotations holds the unparsed annotations.
	Annotations map[string]string `json:"annotations,omitempty"`
}

// BackendPort is a port that a backend listens on, matched to the service's
// port by name and protocol.
type BackendPort struct {
	Name     string      `json:"name,omitempty"`
	Protocol l4.Protocol `json:"protocol"`
	Port     uint16      `json:"port"`
}

// Backend is a row of the backends table: one address behind a service of one cluster.
type Backend struct {
	Cluster   string        `json:"cluster"`
	ClusterID uint8         `json:"clusterID"`
	Service   Name          `json:"service"`
	Address   netip.Addr    `json:"address"`
	Node      string        `json:"node"`               // empty if not on one of the cluster's nodes
	Endpoint  string        `json:"endpoint,omitempty"` // "namespace/name"
	Ports     []BackendPort `json:"ports"`
	// Real is the backend's IP in its own cluster, if Address is an alias IP.
	Real netip.Addr `json:"realAddress,omitzero"`
	// Terminating backends still serve, but get new connections only if the
	// service has no others.
	Terminating bool `json:"terminating,omitempty"`
	// Hostname is the backend's DNS label under a headless service.
	Hostname string `json:"hostname,omitempty"`
	// Hints is set only for backends of the local cluster, and may be nil. It is
	// not stored in etcd, because other clusters do not use it.
	Hints *Hints `json:"hints,omitempty"`
	// Slice names the slice that contains the backend. An address in several
	// slices has one row per slice, whether or not the ports differ.
	Slice string `json:"slice"`
}

// Equal reports whether all fields are equal.
func (b Backend) Equal(c Backend) bool {
	return b.Address == c.Address && b.Real == c.Real && b.Service == c.Service && b.Node == c.Node &&
		b.Endpoint == c.Endpoint && b.Terminating == c.Terminating &&
		b.Hostname == c.Hostname && b.Slice == c.Slice && b.Cluster == c.Cluster && b.ClusterID == c.ClusterID &&
		slices.Equal(b.Ports, c.Ports) && b.Hints.Equal(c.Hints)
}

// ByAddress groups consecutive backends with the same cluster and address.
func ByAddress(backends []Backend) iter.Seq[[]Backend] {
	return func(yield func([]Backend) bool) {
		for len(backends) > 0 {
			first := backends[0]
			n := slices.IndexFunc(backends, func(b Backend) bool {
				return b.Address != first.Address || b.Cluster != first.Cluster
			})
			if n < 0 {
				n = len(backends)
			}
			if !yield(backends[:n]) {
				return
			}
			backends = backends[n:]
		}
	}
}

// PortKey identifies a service port and address family across the mesh. A frontend selects
// its backends by this key. It thus finds only backends of its own family, without family
// logic in tables or maps. A dual-stack pod costs as much as two backends.
type PortKey struct {
	Service  Name        `json:"service"`
	Port     string      `json:"port"` // the port's name, or its number if it has none
	Protocol l4.Protocol `json:"protocol"`
	Family   Family      `json:"family"`
	// NodeLocal selects only the backends on this node.
	NodeLocal bool `json:"nodeLocal,omitempty"`
	// Near limits the backends to those that topology selects for this node. It
	// is mutually exclusive with NodeLocal.
	Near Near `json:"near,omitempty"`
}

// Whole reports whether k selects all of the port's backends, not a subset.
func (k PortKey) Whole() bool { return !k.NodeLocal && k.Near == Anywhere }

// String formats the key. The result also identifies the port in the BPF maps
// (see datapath's portID), which outlive the agent, so its format must not change.
func (k PortKey) String() string {
	s := k.Service.String() + ":" + k.Port + "/" + string(k.Protocol)
	if k.Family == IPv6 {
		s += "/" + k.Family.String()
	}
	if k.NodeLocal {
		s += "/node-local"
	}
	if k.Near != Anywhere {
		s += "/" + string(k.Near)
	}
	return s
}

// FrontendKey is an address, port and protocol that clients connect to.
type FrontendKey struct {
	Address  netip.Addr  `json:"address"`
	Port     uint16      `json:"port"`
	Protocol l4.Protocol `json:"protocol"`
	// Outside selects packets from outside the cluster. If it is false, the
	// frontend applies to sockets on the node.
	Outside bool `json:"outside,omitempty"`
	// Redirect marks a local redirect. While it has backends, it takes precedence over
	// the frontend without this mark. It excludes Outside.
	Redirect bool `json:"redirect,omitempty"`
}

// Frontend is a desired row of the frontends table: an address and port that
// this node translates.
type Frontend struct {
	FrontendKey
	ServicePort PortKey `json:"target"`
	// Cluster owns the address.
	Cluster   string   `json:"cluster"`
	ClusterID uint8    `json:"clusterID"`
	Affinity  Affinity `json:"affinity"`
	// Split divides new connections among clusters. It is nil by default, and the
	// same for all frontends of a port.
	Split *Split `json:"split,omitempty"`
	// Excluded has the clusters outside the service's [Boundary], and the peers from
	// which it is not imported. They have no targets, but a previous agent may have
	// left some.
	Excluded ClusterSet `json:"excluded,omitempty"`
	// Maglev selects backends by consistent hashing. It requires Outside.
	Maglev bool `json:"maglev,omitempty"`
	// L7 redirects connections to the L7 proxy while one is running.
	L7 bool `json:"l7,omitempty"`
	// L7Target is an L7 frontend of the same port, which takes this frontend's
	// connections while the proxy is running. It excludes L7.
	L7Target netip.AddrPort `json:"l7Target,omitzero"`
	// Draining means that L7 or L7Target remains only for the proxy's open
	// connections. New ones are balanced at L4.
	Draining bool `json:"draining,omitempty"`
	// Delegates leaves a connection to the cluster's own load balancer if the
	// chosen backend is in this cluster. It requires Outside.
	Delegates bool `json:"delegates,omitempty"`
	// ExemptsBackends keeps a local redirect from applying to its own backends.
	ExemptsBackends bool `json:"exemptsBackends,omitempty"`
	// Routed marks an L7 frontend whose port is the parent of a route. The proxy
	// gets its connections even if the port has no backends. With Outside, it marks
	// one of [Service.EnvoyPorts], whose connections are all left to Cilium.
	Routed bool `json:"routed,omitempty"`
	// Restricted marks a port with an access control. Its connections are never
	// balanced at L4: unless the proxy takes them, they are rejected.
	Restricted bool `json:"restricted,omitempty"`
	// Encrypted marks a port whose routes use TLS to their backends. It is not balanced at L4 either.
	Encrypted bool `json:"encrypted,omitempty"`
	// Closed is why the proxy cannot take a Restricted frontend's connections, or "".
	Closed string `json:"closed,omitempty"`
	// Withheld lists the peers whose backends are [Withheld], separated by commas.
	Withheld string `json:"withheld,omitempty"`
	// PolicyOnly limits it to pods whose network policy must see the backend. In
	// chained mode, kube-proxy serves all other clients. With Outside, those are the
	// pods of other clusters; see [ServiceView.PeerPorts].
	PolicyOnly bool `json:"policyOnly,omitempty"`
	// SessionAffinity is the service's timeout in seconds.
	SessionAffinity uint32 `json:"sessionAffinity,omitempty"`
	// Sources restricts client IPs. It requires Outside.
	Sources Sources `json:"sources,omitempty"`
}

// Proxied reports whether new connections go to the proxy while it is running.
func (f Frontend) Proxied() bool { return (f.L7 || f.L7Target.IsValid()) && !f.Draining }

// TargetKey identifies a desired backend of a port.
type TargetKey struct {
	Port    PortKey    `json:"port"`
	Address netip.Addr `json:"address"`
	Number  uint16     `json:"number"` // the port that the backend listens on
}

// Target is a desired row of the targets table: a backend that a port's frontends may choose.
type Target struct {
	TargetKey
	Cluster   string `json:"cluster"`
	ClusterID uint8  `json:"clusterID"`
	Node      string `json:"node"`
	// Local is true for a backend of this agent's own cluster (for affinity).
	Local bool `json:"local"`
	// Real and Terminating are copied from the [Backend].
	Real        netip.Addr `json:"realAddress,omitzero"`
	Terminating bool       `json:"terminating,omitempty"`
	// Standby marks a Terminating target that is a spare forwarder to an external backend.
	Standby bool `json:"standby,omitempty"`
	// Quarantined backends keep their connections, but get new ones only if the
	// port has no other backend. A backend is quarantined if its node is down, or
	// if it is drained or terminating and the port has a better backend.
	Quarantined bool `json:"quarantined,omitempty"`
	// NodeDown means that the backend's node is dead, drained or still joining.
	NodeDown bool `json:"nodeDown,omitempty"`
	// Drained means that the service is global and the backend's cluster is drained.
	Drained bool `json:"drained,omitempty"`
	// Copies is the number of slots that the target has in the datapath, which
	// weights it. 0 means 1.
	Copies uint16 `json:"copies,omitempty"`
	// Origin is the backend's Service, if the target is a weighted share of another port.
	Origin Name `json:"-"`
	// Proximity is set if the service's trafficDistribution prefers the backend.
	Proximity Near `json:"proximity,omitempty"`
	// Hinted describes how the backend's hints apply to this node.
	Hinted Hinted `json:"-"`
}

// Source returns the Service that lists the target's backend.
func (t Target) Source() Name { return cmp.Or(t.Origin, t.Port.Service) }
