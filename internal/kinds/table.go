package kinds

import "strings"

// API groups.
const (
	discovery  = "discovery.k8s.io"
	networking = "networking.k8s.io"
	gatewayAPI = "gateway.networking.k8s.io"
	mcs        = "multicluster.x-k8s.io"
	cilium     = "cilium.io"
	own        = "causeway.io"
)

func v(versions string) []string { return strings.Fields(versions) }

// All is the table. RBAC rules follow its order.
var All = List{
	{Name: "Service", Resource: "services", Versions: v("v1"), Users: Agent | Controller | Pool,
		Status: Controller},
	{Name: "Secret", Resource: "secrets", Versions: v("v1"), Users: Gateway | File},
	{Name: "ConfigMap", Resource: "configmaps", Versions: v("v1"), Users: Gateway | File},
	{Name: "Namespace", Resource: "namespaces", Versions: v("v1"),
		Users: Agent | Controller | Sharing | Gateway | File, ClusterScoped: true},
	{Name: "Pod", Resource: "pods", Versions: v("v1"), Users: Agent},
	{Name: "Node", Resource: "nodes", Versions: v("v1"), Users: Agent | Controller | Pool,
		ClusterScoped: true},

	{Name: "EndpointSlice", Resource: "endpointslices", Group: discovery, Versions: v("v1"),
		Users: Agent | Controller | Sharing},

	{Name: "NetworkPolicy", Resource: "networkpolicies", Group: networking, Versions: v("v1"),
		Users: Agent | Policy, Restricts: true},
	{Name: "Ingress", Resource: "ingresses", Group: networking, Versions: v("v1"),
		Users: Gateway | File, Status: Gateway},
	{Name: "IngressClass", Resource: "ingressclasses", Group: networking, Versions: v("v1"),
		Users: Gateway | File, ClusterScoped: true},

	{Name: "GatewayClass", Resource: "gatewayclasses", Group: gatewayAPI, Versions: v("v1 v1beta1"),
		Users: Gateway | File, Status: Gateway, ClusterScoped: true},
	{Name: "Gateway", Resource: "gateways", Group: gatewayAPI, Versions: v("v1 v1beta1"),
		Users: Gateway | File, Status: Gateway},
	{Name: "ListenerSet", Resource: "listenersets", Group: gatewayAPI, Versions: v("v1"),
		Users: Gateway | File, Status: Gateway},
	{Name: "HTTPRoute", Resource: "httproutes", Group: gatewayAPI, Versions: v("v1 v1beta1"),
		Users: Gateway | File, Status: Gateway},
	{Name: "GRPCRoute", Resource: "grpcroutes", Group: gatewayAPI, Versions: v("v1 v1alpha2"),
		Users: Gateway | File, Status: Gateway},
	{Name: "TLSRoute", Resource: "tlsroutes", Group: gatewayAPI, Versions: v("v1 v1alpha3 v1alpha2"),
		Users: Gateway | File, Status: Gateway},
	{Name: "TCPRoute", Resource: "tcproutes", Group: gatewayAPI, Versions: v("v1 v1alpha2"),
		FileVersions: v("v1alpha3"), Users: Gateway | File, Status: Gateway},
	{Name: "UDPRoute", Resource: "udproutes", Group: gatewayAPI, Versions: v("v1 v1alpha2"),
		FileVersions: v("v1alpha3"), Users: Gateway | File, Status: Gateway},
	{Name: "BackendTLSPolicy", Resource: "backendtlspolicies", Group: gatewayAPI, Versions: v("v1 v1alpha3"),
		FileVersions: v("v1alpha2"), Users: Controller | Controls | File, Status: Controller, Restricts: true},
	{Name: "ReferenceGrant", Resource: "referencegrants", Group: gatewayAPI, Versions: v("v1 v1beta1 v1alpha2"),
		Users: Controller | Controls | File},

	{Name: "ServiceExport", Resource: "serviceexports", Group: mcs, Versions: v("v1beta1 v1alpha1"),
		Users: MCS | Controller | Sharing, Status: MCS},
	{Name: "ServiceImport", Resource: "serviceimports", Group: mcs, Versions: v("v1beta1 v1alpha1"),
		Users: MCS | Controller | Controls, Status: MCS},

	{Name: "ClusterNetworkPolicy", Resource: "clusternetworkpolicies", Group: "policy." + networking,
		Versions: v("v1beta1 v1alpha2"), Users: Agent | Policy, Status: Agent, ClusterScoped: true,
		Restricts: true},

	{Name: "CiliumNetworkPolicy", Resource: "ciliumnetworkpolicies", Group: cilium, Versions: v("v2"),
		Users: Agent | Policy, Status: Agent, Restricts: true},
	{Name: "CiliumClusterwideNetworkPolicy", Resource: "ciliumclusterwidenetworkpolicies", Group: cilium,
		Versions: v("v2"), Users: Agent | Policy, Status: Agent, ClusterScoped: true, Restricts: true},
	{Name: "CiliumCIDRGroup", Resource: "ciliumcidrgroups", Group: cilium, Versions: v("v2 v2alpha1"),
		Users: Agent | Policy, ClusterScoped: true},
	{Name: "CiliumLocalRedirectPolicy", Resource: "ciliumlocalredirectpolicies", Group: cilium, Versions: v("v2"),
		Users: Agent},
	{Name: "CiliumEnvoyConfig", Resource: "ciliumenvoyconfigs", Group: cilium, Versions: v("v2"),
		Users: Controller | Controls | File, Status: Controller, Restricts: true},
	{Name: "CiliumClusterwideEnvoyConfig", Resource: "ciliumclusterwideenvoyconfigs", Group: cilium,
		Versions: v("v2"), Users: Controller | Controls | File, Status: Controller, ClusterScoped: true, Restricts: true},

	{Name: "AgentQuery", Resource: "agentqueries", Group: own, Versions: v("v1"), Users: Relay,
		Status: Relay, ClusterScoped: true},
	{Name: "AgentCommand", Resource: "agentcommands", Group: own, Versions: v("v1"), Users: Relay,
		Status: Relay, ClusterScoped: true},
	{Name: "Peering", Resource: "peerings", Group: own, Versions: v("v1"), Users: Controller,
		Status: Controller, ClusterScoped: true},
	{Name: "RoutePolicy", Resource: "routepolicies", Group: own, Versions: v("v1"),
		Users: Controller | Controls | File, Status: Controller, Restricts: true,
		Added: []Field{{Path: "spec.directClients", Since: "0.7.0"}}},
}
