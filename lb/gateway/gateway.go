// Package gateway translates Gateway API and Ingress objects to the rows that
// proxies serve, and to the objects' statuses.
//
// A caller puts objects into a [Translator] as they change, calls Flush, and
// carries out the returned [Changes]. The package does no I/O, and time is an
// input. One invalid object affects only itself.
package gateway

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/lb/routing"
)

const (
	// ClassName is the GatewayClass and IngressClass that Causeway installs.
	ClassName = "causeway"
	// ControllerName selects Causeway in a GatewayClass.
	ControllerName = "causeway.io/gateway-controller"
	// IngressControllerName selects Causeway in an IngressClass.
	IngressControllerName = "causeway.io/ingress-controller"
)

// Annotations of a Gateway or its spec.infrastructure, of an Ingress with a
// dedicated load balancer, or of the class, which sets the default and applies
// to the shared load balancer.
const (
	// AnnotationAddresses is an [AddressMode].
	AnnotationAddresses = "causeway.io/addresses"
	// AnnotationProxyProtocol is "true" to require the PROXY protocol.
	AnnotationProxyProtocol = "causeway.io/proxy-protocol"
	// AnnotationTrustedProxies lists CIDRs whose forwarded headers are trusted.
	AnnotationTrustedProxies = "causeway.io/trusted-proxies"
	// AnnotationTrustedHops is a number of proxies in front of the gateway.
	AnnotationTrustedHops = "causeway.io/trusted-hops"
	// AnnotationSourceRanges lists the CIDRs that may connect.
	AnnotationSourceRanges = "causeway.io/source-ranges"
	// AnnotationLoadBalancerClass is the Service's loadBalancerClass. Changing
	// it replaces the Service.
	AnnotationLoadBalancerClass = "causeway.io/load-balancer-class"
)

// The Service of a Gateway has this label and value, so that kube-proxy and the
// agents' load balancer ignore it: agents serve it from its [routing.Gateway].
const (
	LabelServiceProxy = "service.kubernetes.io/service-proxy-name"
	ServiceProxyName  = "causeway-gateway"
)

// AnnotationRequestedIPs lists the addresses that a LoadBalancer Service
// requests from the pool, separated by commas.
const AnnotationRequestedIPs = "causeway.io/load-balancer-ips"

// PoolClass is the loadBalancerClass that selects the pool.
const PoolClass = "causeway.io/pool"

// AddressMode is how clients reach a Gateway.
type AddressMode string

const (
	// LoadBalancer creates a Service of that type, which gets its address from
	// a cloud, from another controller or from Causeway's pool.
	LoadBalancer AddressMode = "loadbalancer"
	// Nodes serves the listeners' ports on every node's own addresses.
	Nodes AddressMode = "nodes"
)

// Config holds the settings that no object has.
type Config struct {
	// Namespace holds the Service of the load balancer that Ingresses share.
	Namespace string
	// Addresses is the default mode. Empty means LoadBalancer.
	Addresses AddressMode
	// DedicatedIngress gives an Ingress its own load balancer by default.
	DedicatedIngress bool
	// Chained leaves the Ingresses of Cilium's class to Cilium.
	Chained bool
	// InPool reports whether the address pool contains an address. It is nil
	// if there is no pool.
	InPool func(netip.Addr) bool
	// Standalone is set outside Kubernetes. No Services are generated. A Gateway
	// is served at its spec.addresses, which are announced, or else on the nodes.
	Standalone bool
	// HasNodes is set unless the result is a preview. Statuses then wait for the nodes' reports.
	HasNodes bool
	// BundleVersion is the version of the installed Gateway API CRDs, if known.
	BundleVersion string
	// DNSZones are the zones of global DNS. Without any, no names are requested.
	DNSZones []string
}

// Object is a pointer to one of these types, which the translator never modifies:
//
//   - gateway.networking.k8s.io/v1: GatewayClass, Gateway, ListenerSet, HTTPRoute,
//     GRPCRoute, TLSRoute, TCPRoute, UDPRoute, BackendTLSPolicy, ReferenceGrant
//   - causeway.io/v1: RoutePolicy, as in lb/gateway/routepolicy
//   - networking.k8s.io/v1: Ingress, IngressClass
//   - v1: Service, Secret, ConfigMap, Namespace, Node
//   - cilium.io/v2: CiliumEnvoyConfig, CiliumClusterwideEnvoyConfig, as in lb/gateway/envoyconfig
//   - multicluster.x-k8s.io/v1beta1: ServiceImport
//
// The CRDs' defaults need not have been applied.
type Object interface {
	metav1.Object
	runtime.Object
}

// Changes is what differs since the previous Flush. Write Rows first, so that a
// status never reports something that is not stored yet.
type Changes struct {
	// Rows is ordered so that a row comes after those it refers to, and is
	// deleted before them. Unchanged rows are omitted.
	Rows []routing.Change
	// Statuses holds copies of the objects whose status is not the desired one,
	// with that status. Other controllers' entries are preserved. If a write
	// conflicts, putting the newer object yields its status again.
	Statuses []Object
	// Services holds the generated Services that are missing or differ, for
	// server-side apply. ServicesGone lists those that exist and should not.
	Services     []*corev1.Service
	ServicesGone []routing.ID
	// Events holds new warnings.
	Events []Event
	// NamesChanged is set if [Translator.NameRequests] has changed.
	NamesChanged bool
}

// Event is a warning about an object.
type Event struct {
	Object          Object
	Reason, Message string
}
