package settings

import (
	"causeway/internal/cilium"
	"causeway/k8s/precheck"
)

// A Rule describes a setting that can change a verdict or the translation.
type Rule struct {
	// Key is the name in cilium-config. Value has its Helm values, of which the first
	// stands in for an empty Key.
	Key, Value string
	// Default is Cilium's. After a "|" follow the other valid values, if they are few.
	Default string
	// Verdict and Effect apply to replacing Cilium, if the setting is not the
	// default. Without them, the setting is translated or judged by its use.
	Verdict precheck.Verdict
	Effect  string
}

func read(key, value, normal string) Rule { return Rule{Key: key, Value: value, Default: normal} }

const (
	off, on = "false|true", "true|false"

	works, differs, exposed, blocked = precheck.Works, precheck.Differs, precheck.Exposed, precheck.Blocked

	noEquivalent  = "Causeway has no equivalent"
	proxyProtocol = "Set causeway.io/proxy-protocol on the Gateway or IngressClass"
	trustProxies  = "Set causeway.io/trusted-proxies on the Gateway or IngressClass"
	allNodes      = "Every node would serve the listeners"
	flowFilters   = "Flow filters and fields are not translated: see flows.export in Causeway's values"
	allAddresses  = "Causeway selects the interfaces and addresses that serve node ports by itself"
)

var rules = []Rule{
	read("cluster-name", "cluster.name", "default"),
	read("cluster-id", "cluster.id", "0"),
	read("", "image.tag", ""),
	read("", "image.repository", ""),
	read("", "image.override", ""),
	read("", "k8sServiceHost", ""),
	read("", "k8sServicePort", ""),
	read("", "cni.binPath", "/opt/cni/bin"),
	read("", "cni.confPath", "/etc/cni/net.d"),
	read("", "prometheus.serviceMonitor.enabled", off),
	read("", "dashboards.enabled", off),
	read("debug", "debug.enabled", off),
	{"agent-not-ready-taint-key", "agentNotReadyTaintKey", "node.cilium.io/agent-not-ready", differs,
		"Causeway does not remove this taint: change it in the node pools"},

	// The mesh.
	read("", "clustermesh.useAPIServer", off),
	read("", "clustermesh.config.enabled", off),
	read("clustermesh-enable-mcs-api", "clustermesh.mcsapi.enabled clustermesh.enableMCSAPISupport", off),
	read("clustermesh-enable-endpoint-sync", "clustermesh.enableEndpointSliceSynchronization", off),
	read("clustermesh-default-global-namespace", "clustermesh.defaultGlobalNamespace", on),
	{"max-connected-clusters", "clustermesh.maxConnectedClusters", "255", differs, "A mesh has at most 255 clusters"},
	{"", "externalWorkloads.enabled", off, differs, "External workloads need Causeway's agent instead"},

	// The pod network.
	read("ipam", "ipam.mode", "cluster-pool|kubernetes|multi-pool|crd|eni|azure|alibabacloud|delegated-plugin"),
	read("cluster-pool-ipv4-cidr", "ipam.operator.clusterPoolIPv4PodCIDRList ipam.operator.clusterPoolIPv4PodCIDR", "10.0.0.0/8"),
	read("cluster-pool-ipv6-cidr", "ipam.operator.clusterPoolIPv6PodCIDRList ipam.operator.clusterPoolIPv6PodCIDR", "fd00::/104"),
	read("cluster-pool-ipv4-mask-size", "ipam.operator.clusterPoolIPv4MaskSize", "24"),
	read("cluster-pool-ipv6-mask-size", "ipam.operator.clusterPoolIPv6MaskSize", "120"),
	read("enable-ipv4", "ipv4.enabled", on),
	read("enable-ipv6", "ipv6.enabled", off),
	read("", "eni.enabled", off),
	read("", "gke.enabled", off),
	read("", "aksbyocni.enabled", off),
	read("cni-chaining-mode", "cni.chainingMode", "none"),
	read("cni-chaining-target", "cni.chainingTarget", ""),
	read("datapath-mode", "bpf.datapathMode", "veth|netkit|netkit-l2|auto"),
	read("routing-mode", "routingMode", "tunnel|native"),
	read("tunnel", "tunnel", ""),
	read("tunnel-port", "tunnelPort", "0"),
	read("mtu", "MTU", "0"),
	read("enable-ipv4-masquerade", "enableIPv4Masquerade", on),
	read("enable-ipv6-masquerade", "enableIPv6Masquerade", on),
	read("enable-bpf-masquerade", "bpf.masquerade", off),
	read("ipv4-native-routing-cidr", "ipv4NativeRoutingCIDR", ""),
	read("ipv6-native-routing-cidr", "ipv6NativeRoutingCIDR", ""),
	read("enable-ip-masq-agent", "ipMasqAgent.enabled", off),
	read("", "ipMasqAgent.config.nonMasqueradeCIDRs", ""),
	read("enable-ipv4-big-tcp", "enableIPv4BIGTCP", off),
	read("enable-ipv6-big-tcp", "enableIPv6BIGTCP", off),
	read("enable-bandwidth-manager", "bandwidthManager.enabled", off),
	read("enable-egress-gateway", "egressGateway.enabled", off),
	read("enable-ipv4-egress-gateway", "", off),
	read("enable-datapath-plugins", "datapathPlugins.enabled", off),
	read("enable-sctp", "sctp.enabled", off),
	{"tunnel-protocol", "tunnelProtocol", "vxlan|geneve", works, "Causeway uses VXLAN"},
	{"custom-cni-conf", "cni.customConf", off, differs, "Causeway writes its own CNI configuration"},
	{"enable-bbr", "bandwidthManager.bbr", off, differs, "Causeway does not set the congestion control"},
	{"egress-masquerade-interfaces", "egressMasqueradeInterfaces", "", differs, "Exempt traffic by CIDR, with masquerade.exclude"},
	{"enable-masquerade-to-route-source", "enableMasqueradeRouteSource", off, differs, noEquivalent},
	{"enable-source-ip-verification", "daemon.enableSourceIPVerification", on, blocked, "Pods can send only from their own IPs"},
	{"enable-l2-pod-announcements", "l2podAnnouncements.enabled", off, blocked, noEquivalent},
	{"enable-nat46x64-gateway", "nat46x64Gateway.enabled", off, blocked, noEquivalent},
	{"enable-vtep", "vtep.enabled", off, blocked, noEquivalent},

	// Encryption.
	read("", "encryption.enabled", off),
	read("", "encryption.type", "ipsec|wireguard|ztunnel"),
	read("enable-wireguard", "", off),
	read("encrypt-node", "encryption.nodeEncryption", off),
	{"enable-ipsec", "", off, blocked, "Causeway has no IPsec. If WireGuard is acceptable, use the written values"},
	{"enable-ztunnel", "", off, blocked, "Causeway has no ztunnel. If WireGuard is acceptable, use the written values"},

	// Policy.
	read(cilium.PolicyKey, "policyEnforcementMode", "default|always|never"),
	read(cilium.AuditKey, "policyAuditMode", off),
	read("policy-default-local-cluster", "clustermesh.policyDefaultLocalCluster", on),
	read("policy-cidr-match-mode", "policyCIDRMatchMode", ""),
	read("enable-host-firewall", "hostFirewall.enabled", off),
	read("enable-k8s-networkpolicy", "k8sNetworkPolicy.enabled", on),
	read("enable-k8s-cluster-network-policy", "k8sClusterNetworkPolicy.enabled", off),
	read("enable-non-default-deny-policies", "enableNonDefaultDenyPolicies", on),
	read("enable-node-selector-labels", "nodeSelectorLabels", off),
	read("enable-l7-proxy", "l7Proxy", on),
	{"allow-localhost", "", "auto", differs, "A node reaches its own pods unless a deny rule covers it"},
	{"labels", "labels", "", differs, "Selectors also match the labels that Cilium leaves out of identities"},
	{"policy-deny-response", "policyDenyResponse", "none", differs, "Denied packets get no ICMP response"},
	{"tofqdns-dns-reject-response-code", "dnsProxy.dnsRejectResponseCode", "refused", differs,
		"Denied queries get REFUSED, and NXDOMAIN only in search domains"},
	{"tofqdns-min-ttl", "dnsProxy.minTtl", "0", works, "Resolved addresses stay allowed for their TTL plus one hour"},

	// Services.
	read("kube-proxy-replacement", "kubeProxyReplacement", off+"|strict|partial|probe|disabled"),
	read("enable-node-port", "nodePort.enabled", off),
	read("bpf-lb-mode", "loadBalancer.mode", "snat"),
	read("bpf-lb-algorithm", "loadBalancer.algorithm", "random|maglev"),
	read("bpf-lb-source-range-all-types", "bpf.lbSourceRangeAllTypes", off),
	read("enable-lb-ipam", "enableLBIPAM", on),
	read("default-lb-service-ipam", "defaultLBServiceIPAM", "lbipam|nodeipam|none"),
	read("enable-l2-announcements", "l2announcements.enabled", off),
	read("enable-bgp-control-plane", "bgpControlPlane.enabled", off),
	{"bgp-announce-lb-ip", "bgp.enabled", off, differs, "The ConfigMap bgp-config is not translated: move it to MetalLB"},
	{"bgp-router-id-allocation-mode", "bgpControlPlane.routerIDAllocation.mode", "default", differs, "MetalLB has no pool of router IDs"},
	{"bpf-lb-acceleration", "loadBalancer.acceleration", "disabled", differs, "Without XDP, node ports forward fewer packets per second"},
	{"bpf-lb-external-clusterip", "bpf.lbExternalClusterIP", off, differs,
		"External clients cannot use cluster IPs. If a router sends them here, use LoadBalancer Services"},
	{"bpf-lb-map-max", "bpf.lbMapMax", "65536", works, "Causeway's sizes are limits.frontends and limits.backends"},
	{"bpf-ct-global-tcp-max", "bpf.ctTcpMax", "", works, "Causeway's size is limits.connections"},
	{"bpf-lb-sock-hostns-only", "socketLB.hostNamespaceOnly", off, works, "Sandboxes, Istio and Linkerd are detected. Other sidecars need causeway.io/sidecar"},
	{"devices", "devices", "", differs, "Causeway serves node ports on all Ethernet interfaces, and on those in loadBalancer.l3Interfaces"},
	{"nodeport-addresses", "nodePort.addresses", "", exposed, allAddresses},
	{"k8s-service-proxy-name", "k8s.serviceProxyName", "", blocked, "Causeway serves only the Services without a proxy name"},
	{"lrp-address-matcher-cidrs", "localRedirectPolicies.addressMatcherCIDRs", "", exposed, "A local redirect can take any external address"},
	{"loadbalancer-l7-ports", "loadBalancer.l7.ports", "", differs, "Set service.cilium.io/lb-l7 on each Service"},
	{"loadbalancer-l7-algorithm", "loadBalancer.l7.algorithm", "round_robin", differs, "Set service.cilium.io/lb-l7-algorithm on each Service"},

	// Gateways and Ingresses.
	read("enable-gateway-api", "gatewayAPI.enabled", off),
	read("enable-ingress-controller", "ingressController.enabled", off),
	read("ingress-default-lb-mode", "ingressController.loadbalancerMode", "dedicated|shared"),
	read("gateway-api-hostnetwork-enabled", "gatewayAPI.hostNetwork.enabled", off),
	{"ingress-hostnetwork-enabled", "ingressController.hostNetwork.enabled", off, differs,
		"Ingresses use the nodes' ports 80 and 443, unless they set ingress.cilium.io/host-listener-port"},
	{"gateway-api-hostnetwork-nodelabelselector", "gatewayAPI.hostNetwork.nodes.matchLabels", "", exposed, allNodes},
	{"ingress-hostnetwork-nodelabelselector", "ingressController.hostNetwork.nodes.matchLabels", "", exposed, allNodes},
	{"enable-gateway-api-proxy-protocol", "gatewayAPI.enableProxyProtocol", off, differs, proxyProtocol},
	{"enable-ingress-proxy-protocol", "ingressController.enableProxyProtocol", off, differs, proxyProtocol},
	{"gateway-api-xff-num-trusted-hops", "gatewayAPI.xffNumTrustedHops", "0", differs, trustProxies},
	{"ingress-default-xff-num-trusted-hops", "ingressController.xffNumTrustedHops", "0", differs, trustProxies},
	{"gateway-api-use-remote-address", "gatewayAPI.useRemoteAddress", on, differs, trustProxies},
	{"ingress-use-remote-address", "ingressController.useRemoteAddress", on, differs, trustProxies},
	{"enforce-ingress-https", "ingressController.enforceHttps", on, differs, "Set ingress.cilium.io/force-https: disabled on each Ingress"},
	{"ingress-default-secret-name", "ingressController.defaultSecretName", "", differs, "Set causeway.io/default-certificate on the IngressClass"},
	{"", "ingressController.default", off, differs, "Make causeway the default IngressClass"},
	{"", "ingressController.service.type", "LoadBalancer", differs, "The shared Service is a LoadBalancer by default"},
	{"", "ingressController.service.insecureNodePort", "", differs, "Only a dedicated Ingress can set it, with ingress.cilium.io/insecure-node-port"},
	{"", "ingressController.service.secureNodePort", "", differs, "Only a dedicated Ingress can set it, with ingress.cilium.io/secure-node-port"},
	{"", "ingressController.service.labels", "", differs, "The shared Service would lack them: change the pools and advertisements that select them"},
	{"", "ingressController.service.annotations", "", differs, "Put them on the IngressClass causeway"},
	{"", "ingressController.service.loadBalancerIP", "", differs, "Request it with an annotation on the IngressClass"},
	{"", "ingressController.service.loadBalancerClass", "", differs, "Set causeway.io/load-balancer-class on the IngressClass"},
	{"", "envoy.bootstrapConfigMap", "", differs, "Causeway's proxy is not Envoy"},

	// Hubble.
	read("enable-hubble", "hubble.enabled", on),
	read("", "hubble.relay.enabled", off),
	read("", "hubble.ui.enabled", off),
	read("", "hubble.export.static.enabled", off),
	read("hubble-export-file-path", "hubble.export.static.filePath", ""),
	read("hubble-event-buffer-capacity", "hubble.eventBufferCapacity", "0"),
	{"hubble-metrics", "hubble.metrics.enabled", "", works, "Flow metrics are always on, and have fixed labels"},
	{"hubble-export-allowlist", "hubble.export.static.allowList", "", differs, flowFilters},
	{"hubble-export-denylist", "hubble.export.static.denyList", "", differs, flowFilters},
	{"hubble-export-fieldmask", "hubble.export.static.fieldMask", "", differs, flowFilters},
	{"hubble-flowlogs-config-path", "", "", differs, flowFilters},
	{"", "hubble.export.dynamic.enabled", off, differs, flowFilters},
	{"hubble-drop-events", "hubble.dropEventEmitter.enabled", off, differs, "Drops are flows and metrics, but not Events"},
}

// qualifiers has, for some features, the Helm values that have no effect without it.
var qualifiers = map[string]string{
	"enable-bandwidth-manager":        "bandwidthManager.bbr",
	"enable-bgp-control-plane":        "bgpControlPlane.routerIDAllocation.*",
	"enable-gateway-api":              "gatewayAPI.*",
	"gateway-api-hostnetwork-enabled": "gatewayAPI.hostNetwork.nodes.*",
	"enable-ingress-controller":       "ingressController.*",
	"ingress-hostnetwork-enabled":     "ingressController.hostNetwork.nodes.*",
	"enable-hubble":                   "hubble.*",
}

// addressFilters restrict nothing if their CIDRs contain all addresses.
var addressFilters = []string{"nodeport-addresses", "lrp-address-matcher-cidrs"}
