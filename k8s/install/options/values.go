package options

import (
	"net/netip"

	"causeway/identity"
	"causeway/k8s/settings"
	"causeway/observe/api"
)

// Values are the Helm chart's values.
type Values struct {
	// --cluster-name: cluster `NAME` in the mesh (default: from the context's name)
	// +doc: Cluster name in the mesh. Required
	// +fixed: its identities, keys and peers use that name
	// +schema: optional(LabelPattern)
	ClusterName string `json:"clusterName"`

	// --cluster-id: cluster `ID` in the mesh, 1 to 255 (default: a free one)
	// +doc: Cluster ID, from 1 to 255; 0 picks a free one. Fixed, except that it can become 0
	// +max: 255
	ClusterID identity.ClusterID `json:"clusterID,omitempty"`

	// --cluster-labels: `LABELS` of this cluster, each KEY=VALUE
	// +doc: Labels for causeway.io/prefer and causeway.io/only-clusters. region defaults to that of the nodes
	// +agent: cluster.labels
	// +schema: clusterLabels
	ClusterLabels map[string]string `json:"clusterLabels,omitempty"`

	// --image: container `IMAGE` for all of Causeway's pods (default for install:
	//   ${DefaultImage}:${version.ImageTag()})
	// +doc: Image for all of Causeway's pods. Default: ${DefaultImage}, tagged with the chart's appVersion,
	//   which nodes never pull
	// +schema: optional(ImagePattern)
	Image string `json:"image"`

	// --image-pull-secrets: `SECRETS` in Causeway's namespace for pulling the image
	// +doc: Secrets in Causeway's namespace for pulling the image; in Helm such as [{name: registry}]
	// +schema: ArrayOf(OnlyKeys(Schema{"name": Matching(secretPattern)}))
	ImagePullSecrets SecretNames `json:"imagePullSecrets,omitempty"`

	// --mode: `MODE`: cni to provide the pod network, or chained to run after the cluster's existing plugin
	// +default: "cni"
	// +chart: "cni"
	// +schema: OneOf("cni", "chained")
	// +fixed: running pods were set up in that mode
	Mode string `json:"mode"`

	// --route-by-address: route to each pod, for a CNI plugin that gives nodes no pod CIDR (default: detected)
	// +doc: Set to true in chained mode if the plugin ignores the Nodes' spec.podCIDRs: AWS VPC CNI, Azure
	//   CNI, Calico IPAM and Cilium. Detected
	// +default: false
	// +chart: ""
	// +agent: cluster.routeByAddress
	// +schema: OneOf("", true, false)
	// +fixed: nodes and peers route by it
	RouteByAddress bool `json:"routeByAddress,omitempty"`

	// --pod-cidr: pod `CIDRS` (default: detected)
	// +doc: The value of kube-controller-manager's --cluster-cidr, or the CNI plugin's pools. Detected, except
	//   in a VPC, where real pod IPs between clusters need the pods' subnets
	PodCIDRs []netip.Prefix `json:"podCIDRs"`

	// +doc: Allocation from podCIDRs, which must be set; see docs/use/install.md#node-cidr-allocation
	// +empty
	NodeCIDRs NodeCIDRs `json:"nodeCIDRs,omitzero"`

	// --service-cidr: service `CIDRS` (default: detected)
	// +doc: The value of kube-apiserver's --service-cluster-ip-range. Detected
	ServiceCIDRs []netip.Prefix `json:"serviceCIDRs"`

	APIServer APIServer `json:"apiServer,omitzero"`

	CNI CNI `json:"cni,omitzero"`

	// --node-credentials: give each node its own etcd user, and keep the CA key from agents (default for
	//   install: true)
	// +doc: Give each node its own etcd user, and keep the CA key from agents. Enabling it migrates a cluster
	//   whose nodes share a certificate; see docs/use/upgrade.md
	// +default: false
	// +chart: true
	// +agent: nodeCredentials.enabled
	NodeCredentials bool `json:"nodeCredentials,omitempty"`

	// +doc: A Job checks the values before each install, upgrade and rollback. Fixed values stay fixed
	Setup Setup `json:"setup,omitzero"`

	Authority Authority `json:"authority,omitzero"`

	// +doc: Render the Namespace, with the Pod Security level privileged. It is for helm template and Argo CD;
	//   helm install has --create-namespace
	// +stored: -
	// +chart: false
	CreateNamespace bool `json:"createNamespace,omitempty"`

	// --encryption: encryption `MODE`: all, inter-cluster or off (default: all; in chained mode inter-cluster)
	// +schema: OneOf("", "all", "inter-cluster", "off", false)
	Encryption identity.Encryption `json:"encryption"`

	// --routing: routing `MODE` within the cluster: tunnel, or hybrid for native routing where the network
	//   allows it (default tunnel)
	// +doc: tunnel (default), or hybrid for native routing where the network allows it, which needs encryption
	//   inter-cluster or off; see docs/use/cni.md#native-routing
	// +agent: routing
	// +schema: OneOf("", "tunnel", "hybrid")
	Routing api.RoutingMode `json:"routing,omitempty"`

	// --big-tcp: BIG TCP `MODE`: off, on, or auto to enable it only while no path gets slower (default off)
	// +doc: off (default), on, or auto to enable BIG TCP only while no path gets slower; see
	//   docs/use/cni.md#big-tcp
	// +agent: bigTCP
	// +schema: OneOf("", "auto", "on", "off", true, false)
	BigTCP api.BigTCPMode `json:"bigTCP,omitempty"`

	// +doc: Enforcement of network policies; see docs/use/default-deny.md#policy-modes
	// +empty
	Policy settings.Policy `json:"policy,omitzero"`

	// --acknowledge: `IDS` of the limitations that status should not report as degraded
	// +doc: IDs of the limitations that status should not report as degraded; see docs/use/troubleshooting.md#acknowledging-a-limitation
	// +agent: acknowledge
	Acknowledge []string `json:"acknowledge,omitempty"`

	// +doc: SNAT to the node's address; see docs/use/cni.md
	// +empty
	Masquerade settings.Masquerade `json:"masquerade,omitzero"`

	// --aliases: unused `CIDRS` from which overlapping peer CIDRs get aliases (default: 244.0.0.0/7 and
	//   fdca:5e00::/24)
	// +agent: peering.aliases
	Aliases []netip.Prefix `json:"aliases,omitempty"`

	// --exclusive-pod-cidrs: the pod CIDRs contain only pods, so encryption all drops packets to unknown
	//   addresses in them
	// +default: false
	// +agent: cluster.exclusivePodCIDRs
	ExclusivePodCIDRs bool `json:"exclusivePodCIDRs,omitempty"`

	// --standby: leave traffic to Cilium's ClusterMesh until clustermesh migrate mesh takes it over
	// +default: false
	// +agent: cluster.standby
	Standby bool `json:"standby,omitempty"`

	// --alias-pod-ips: give new peers' pods alias IPs whenever either cluster is routed by address
	// +default: false
	// +agent: peering.aliasPodIPs
	AliasPodIPs bool `json:"aliasPodIPs,omitempty"`

	// --external-backend-cidrs: `CIDRS` outside the pod network whose addresses may be backends for peers
	//   (default: none)
	// +doc: CIDRs in which manual EndpointSlices and host-network pods may be backends for peers; see
	//   docs/use/share.md#external-backends
	// +agent: cluster.externalBackendCIDRs
	ExternalBackendCIDRs []netip.Prefix `json:"externalBackendCIDRs,omitempty"`

	// --vxlan-port: UDP `PORT` for VXLAN; install picks another if the CNI plugin uses this one
	// +default: ports.VXLAN
	// +agent: node.vxlanPort
	VXLANPort uint16 `json:"vxlanPort,omitempty"`

	// --mtu: upper limit in `BYTES` for the MTU between nodes (default: that of each node's interface)
	// +agent: node.mtu
	MTU uint16 `json:"mtu,omitempty"`

	// +doc: Ports on the nodes; see docs/use/ports.md
	// +empty
	Ports Ports `json:"ports,omitzero"`

	Etcd Etcd `json:"etcd"`

	Agent Agent `json:"agent,omitzero"`

	// +doc: The pod settings also apply to the chart's Jobs, the UI and the clusterset.local server
	Controller Controller `json:"controller,omitzero"`

	// +doc: A hook installs Gateway API's CRDs if they are missing; see docs/use/gateway.md
	Gateway Gateway `json:"gateway,omitzero"`

	// --address-pool: `ADDRESSES` for LoadBalancer Services and Gateways, each a CIDR or FIRST-LAST
	// +schema: ArrayOf(Matching(CIDRPattern + `|[0-9A-Fa-f:.]+ *- *[0-9A-Fa-f:.]+`))
	AddressPool []string `json:"addressPool,omitempty"`

	// +doc: Node ports, load balancer IPs and external IPs; see docs/use/services.md
	// +empty
	LoadBalancer settings.LoadBalancer `json:"loadBalancer,omitzero"`

	// +doc: One port for peers that cannot reach this cluster's nodes; see docs/use/networks.md#clusters-behind-nat
	Transit Transit `json:"transit,omitzero"`

	// +doc: Limits for large meshes; see docs/use/sizing.md
	// +empty
	Limits Limits `json:"limits,omitzero"`

	// --log-level: agent log `LEVEL`: debug, info, warn or error
	// +default: "info"
	// +chart: "info"
	// +schema: OneOf("debug", "info", "warn", "error")
	LogLevel string `json:"logLevel,omitempty"`

	// --access-log: log the proxies' requests as JSON in the agents' container logs
	// +default: false
	// +agent: proxy.accessLogStdout
	AccessLog bool `json:"accessLog,omitempty"`

	// +doc: Prometheus metrics and alerts; see docs/use/monitoring.md#alerts
	Metrics Metrics `json:"metrics,omitzero"`

	// +doc: Grafana dashboards, as ConfigMaps for Grafana's sidecar
	Dashboards Dashboards `json:"dashboards,omitzero"`

	// +doc: Flow records; see docs/use/monitoring.md
	// +empty
	Flows settings.Flows[FlowOTLP] `json:"flows,omitzero"`

	// +doc: Hubble's API; see docs/use/flows.md#hubble-api
	// +empty
	Hubble Hubble `json:"hubble,omitzero"`

	// +doc: Spans of the L7 and gateway proxies; see docs/use/monitoring.md
	// +empty
	Tracing Tracing `json:"tracing,omitzero"`

	// +doc: See docs/use/workload-identity.md and docs/use/workload-identity.md#federation
	WorkloadIdentity WorkloadIdentity `json:"workloadIdentity,omitzero"`

	// +doc: Lets the controller read the Secrets of policies; see docs/use/policy.md#tls-inspection
	TLSInspection TLSInspection `json:"tlsInspection,omitzero"`

	// +doc: The CA for TLS inspection; see docs/use/workload-identity.md#certificate-authorities
	InspectionCA InspectionCA `json:"inspectionCA,omitzero"`

	// +doc: See docs/use/share.md#serviceexports
	ClustersetDNS ClustersetDNS `json:"clustersetDNS,omitzero"`

	// +doc: Authoritative DNS for names that several clusters serve; see docs/use/load-balancers.md#global-dns
	GlobalDNS GlobalDNS `json:"globalDNS,omitzero"`

	// +doc: A web UI that teams share; see docs/use/flows.md#shared-ui. Unless you allow a source, only kubectl
	//   port-forward reaches it
	UI UI `json:"ui,omitzero"`
}
