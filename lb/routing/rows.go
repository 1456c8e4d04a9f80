// Package routing defines the rows that configure gateways: Gateway API and
// Ingress objects with every reference resolved and every default applied.
//
// Package gateway produces them, the cluster's etcd stores one per key, agents
// pass them on, and proxies serve them. A row is immutable once it is shared.
// The package does no I/O and must not depend on Kubernetes.
package routing

import (
	"net/netip"

	"causeway/internal/l4"
	"causeway/lb"
)

// ProxyUID is the user and group ID of the gateway proxy.
const ProxyUID = 64_731

// Kinds of the objects that rows come from.
const (
	KindGateway     = "Gateway"
	KindListenerSet = "ListenerSet"
	KindHTTPRoute   = "HTTPRoute"
	KindGRPCRoute   = "GRPCRoute"
	KindTLSRoute    = "TLSRoute"
	KindTCPRoute    = "TCPRoute"
	KindUDPRoute    = "UDPRoute"
	KindIngress     = "Ingress"
	// KindIngressClass identifies the load balancer that Ingresses share.
	KindIngressClass = "IngressClass"
	KindSecret       = "Secret"
	KindService      = "Service"

	KindRoutePolicy            = "RoutePolicy"
	KindEnvoyConfig            = "CiliumEnvoyConfig"
	KindClusterwideEnvoyConfig = "CiliumClusterwideEnvoyConfig"
)

// ID identifies the object that a row comes from.
type ID struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

func (id ID) String() string {
	if id.Namespace == "" {
		return id.Kind + " " + id.Name
	}
	return id.Kind + " " + id.Namespace + "/" + id.Name
}

// Gateway is a set of addresses and ports that every node serves. It comes from
// a Gateway, an Ingress with a dedicated load balancer, or the shared one.
type Gateway struct {
	ID ID `json:"id"`
	// Addresses are virtual IPs that serve Ports: the load balancer's, and the
	// cluster IPs of the Gateway's Service.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// ClusterIPs are those of Addresses that only local pods and nodes use.
	// ProxyProtocol and SourceRanges do not apply to them.
	ClusterIPs []netip.Addr `json:"clusterIPs,omitempty"`
	// NodeIPs are those of Addresses that belong to a node. Only that node
	// serves them, and its other ports are unaffected.
	NodeIPs []netip.Addr `json:"nodeIPs,omitempty"`
	// OnNodes also serves Ports on the nodes' own addresses.
	OnNodes bool   `json:"onNodes,omitempty"`
	Ports   []Port `json:"ports,omitempty"`
	// ProxyProtocol requires a PROXY protocol header on each connection. If
	// TrustedProxies is set, it is required from those and rejected from others.
	ProxyProtocol bool `json:"proxyProtocol,omitempty"`
	// TrustedProxies are the hops whose X-Forwarded headers are believed, and
	// TrustedHops is a number of hops that are believed whatever their address.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	TrustedHops    int            `json:"trustedHops,omitempty"`
	// SourceRanges admits only these clients, if it is not empty.
	SourceRanges []netip.Prefix `json:"sourceRanges,omitempty"`
	// ClientCertificate is presented to backends that use TLS.
	ClientCertificate ID `json:"clientCertificate,omitzero"`
	// HealthCheck is set if its Service has externalTrafficPolicy Local.
	HealthCheck HealthCheck `json:"healthCheck,omitzero"`
}

// HealthCheck is the healthCheckNodePort of a Gateway's Service.
type HealthCheck struct {
	Service lb.Name `json:"service"`
	Port    uint16  `json:"port"`
}

// Port is a port that a Gateway has listeners on.
type Port struct {
	Protocol l4.Protocol `json:"protocol"`
	Number   uint16      `json:"number"`
	// NodePort is another number for it on the nodes' addresses, or 0.
	NodePort uint16 `json:"nodePort,omitempty"`
}

// Listeners holds the valid listeners that one object adds to a Gateway.
type Listeners struct {
	// ID is the Gateway itself, a ListenerSet, or an Ingress.
	ID        ID         `json:"id"`
	Gateway   ID         `json:"gateway"`
	Listeners []Listener `json:"listeners"`
}

// Protocol is what a listener accepts.
type Protocol string

// Listener protocols. HTTPS and TLS can share a port, and SNI tells them apart.
const (
	HTTP  Protocol = "HTTP"
	HTTPS Protocol = "HTTPS"
	TLS   Protocol = "TLS"
	TCP   Protocol = "TCP"
	UDP   Protocol = "UDP"
)

// Listener is a port, protocol and host name of a Gateway.
type Listener struct {
	Name     string   `json:"name"`
	Protocol Protocol `json:"protocol"`
	Port     uint16   `json:"port"`
	// Hostname is a lower-case name, "*.SUFFIX", or empty for any.
	Hostname string `json:"hostname,omitempty"`
	// Passthrough forwards a TLS connection without terminating it.
	Passthrough bool `json:"passthrough,omitempty"`
	// Certificates may be empty for Ingresses, whose routes bring their own.
	Certificates []ID `json:"certificates,omitempty"`
	// ClientCAs, in PEM, makes clients present a certificate from one of them.
	// With InsecureFallback, clients without a valid one are admitted too.
	ClientCAs        string `json:"clientCAs,omitempty"`
	InsecureFallback bool   `json:"insecureFallback,omitempty"`
	// Filters run before those of any rule, and for requests that match none.
	Filters []Filter `json:"filters,omitempty"`
}

// ListenerKey identifies a listener by its [Listeners] row and its name.
type ListenerKey struct {
	Of   ID     `json:"of"`
	Name string `json:"name"`
}

// Certificate is a key pair that a listener or Gateway uses. It must never be
// put in a table, a log or an API response.
type Certificate struct {
	ID ID `json:"id"`
	// Chain and Key are PEM.
	Chain string `json:"chain"`
	Key   string `json:"key"`
}

// String omits the key pair.
func (c Certificate) String() string { return "certificate of " + c.ID.String() }

// Announcement makes one live node respond to ARP or NDP for each address.
type Announcement struct {
	// ID is a Service, or a Gateway outside Kubernetes.
	ID        ID           `json:"id"`
	Addresses []netip.Addr `json:"addresses"`
	// Local restricts it to nodes with a ready backend of the Service
	// (externalTrafficPolicy Local).
	Local bool `json:"local,omitempty"`
}
