# Generated from internal/installopt by go generate. Change it there.
# See docs/use/install-options.md for details.

# Values marked "Fixed" cannot be changed after the first installation. Those marked "Detected" are
# found in the cluster at that time, unless you set them.

# Cluster name in the mesh. Required. Fixed.
clusterName: ""

# Cluster ID, from 1 to 255; 0 picks a free one. Fixed, except that it can become 0.
clusterID: 0

# Labels for causeway.io/prefer and causeway.io/only-clusters. region defaults to that of
# the nodes.
clusterLabels: {}

# Image for all of Causeway's pods. Default: causeway/clustermesh, tagged with the chart's
# appVersion, which nodes never pull.
image: ""

# Secrets in Causeway's namespace for pulling the image; in Helm such as [{name: registry}].
imagePullSecrets: []

# Mode: cni to provide the pod network, or chained to run after the cluster's existing
# plugin. Fixed.
mode: "cni"

# Set to true in chained mode if the plugin ignores the Nodes' spec.podCIDRs: AWS VPC CNI,
# Azure CNI, Calico IPAM and Cilium. Detected. Fixed.
routeByAddress: ""

# The value of kube-controller-manager's --cluster-cidr, or the CNI plugin's pools.
# Detected, except in a VPC, where real pod IPs between clusters need the pods' subnets.
podCIDRs: []

# Allocation from podCIDRs, which must be set; see docs/use/install.md#node-cidr-allocation.
nodeCIDRs: {}
  # # Give each Node a subnet of the pod CIDRs, where Kubernetes does not.
  # allocate: false
  # # Prefix length of a new node's IPv4 pod CIDR (default 24).
  # maskSizeIPv4: ...
  # # Prefix length of a new node's IPv6 pod CIDR (default 64).
  # maskSizeIPv6: ...

# The value of kube-apiserver's --service-cluster-ip-range. Detected.
serviceCIDRs: []

apiServer:
  # Direct address of the API server. Without kube-proxy, the chart and its setup Job require
  # it.
  host: ""
  # Port at that address.
  port: "6443"

cni:
  # The container runtime's directory for CNI plugins. Default: /opt/cni/bin, on GKE
  # /home/kubernetes/bin.
  binDir: ""
  # Its directory for network configurations. Default: /etc/cni/net.d.
  confDir: ""

# Give each node its own etcd user, and keep the CA key from agents. Enabling it migrates a
# cluster whose nodes share a certificate; see docs/use/upgrade.md.
nodeCredentials: true

# A Job checks the values before each install, upgrade and rollback. Fixed values stay
# fixed.
setup:
  # Run preflight checks.
  check: true
  # Accept Fargate and virtual kubelet nodes, whose pods stay outside the mesh.
  skipVirtualNodes: false

authority:
  # Generate the CA in the Secret causeway-authority, unless that exists. Set false if another
  # tool, such as External Secrets, creates the Secret later; pods then wait for it.
  generate: true

# Render the Namespace, with the Pod Security level privileged. It is for helm template and
# Argo CD; helm install has --create-namespace.
createNamespace: false

# Encryption mode: all, inter-cluster or off (default: all; in chained mode inter-cluster).
encryption: ""

# tunnel (default), or hybrid for native routing where the network allows it, which needs
# encryption inter-cluster or off; see docs/use/cni.md#native-routing.
routing: ""

# off (default), on, or auto to enable BIG TCP only while no path gets slower; see
# docs/use/cni.md#big-tcp.
bigTCP: ""

# Enforcement of network policies; see docs/use/default-deny.md#policy-modes.
policy: {}
  # # default, always to isolate pods without a policy too, or never to ignore policies. If
  # # empty, it is default, or Cilium's mode alongside Cilium.
  # mode: ""
  # # Report the traffic that network policies would deny, and allow it.
  # audit: false

# IDs of the limitations that status should not report as degraded; see
# docs/use/troubleshooting.md#acknowledging-a-limitation.
acknowledge: []

# SNAT to the node's address; see docs/use/cni.md.
masquerade: {}
  # # SNAT pod traffic that leaves the mesh.
  # enabled: true
  # # SNAT TCP in BPF, bypassing the nodes' firewalls.
  # bpf: false
  # # Destination CIDRs to exempt from SNAT.
  # exclude: []

# Unused CIDRs from which overlapping peer CIDRs get aliases (default: 244.0.0.0/7 and
# fdca:5e00::/24).
aliases: []

# The pod CIDRs contain only pods, so encryption all drops packets to unknown addresses in
# them.
exclusivePodCIDRs: false

# Leave traffic to Cilium's ClusterMesh until clustermesh migrate mesh takes it over.
standby: false

# Give new peers' pods alias IPs whenever either cluster is routed by address.
aliasPodIPs: false

# CIDRs in which manual EndpointSlices and host-network pods may be backends for peers; see
# docs/use/share.md#external-backends.
externalBackendCIDRs: []

# UDP port for VXLAN; install picks another if the CNI plugin uses this one.
vxlanPort: 0

# Upper limit in bytes for the MTU between nodes (default: that of each node's interface).
mtu: 0

# Ports on the nodes; see docs/use/ports.md.
ports: {}
  # # Two UDP ports for WireGuard (default: 51871,51872).
  # wireguard: ...
  # # Port for gossip within the cluster.
  # gossip: 7956
  # # Port for gossip between clusters, the same mesh-wide.
  # meshGossip: 7957
  # # Port for the peering API.
  # peering: 7958
  # # Port for etcd's clients.
  # etcdClient: 7961
  # # Port for etcd's members; it cannot be changed later. Fixed.
  # etcdPeer: 7962
  # # Port for etcd's probes, on loopback.
  # etcdHealth: 7963
  # # Port for the controller's node API.
  # nodeAPI: 7966
  # # Port for the controller's peering service, within the cluster.
  # holder: 7968
  # # Port for load balancers' health checks, in cni mode.
  # healthz: 10256
  # # Port for transit links from peers.
  # transit: 7970
  # # Port for transit within the cluster.
  # transitCluster: 7971
  # # Port for transit on loopback.
  # transitForward: 7972
  # # Port for the SPIFFE Workload API.
  # workloadAPI: 7967

etcd:
  # 1, 3 or 5, on separate nodes; etcd grows or shrinks when you change it. Detected: the
  # number of preferred nodes, or else 3, or 1 until the cluster has three nodes.
  members: 0
  # Preferred nodes, one per member, by kubernetes.io/hostname. They store the data on their
  # disks. A member uses another node while its own is cordoned or gone.
  nodes: []
  # Without a class and nodes, the data is on the disks of chosen nodes in cni mode, or if the
  # cluster has no default class. In cni mode, a class must work without the pod network.
  # Fixed.
  storageClass: ""
  # Size of each volume. It can grow, if the class allows volume expansion.
  storageSize: "2Gi"
  # Names the directory on nodes at the first installation. Default: the release name.
  token: ""
  # Replaces the default requests.
  resources: {}
  # Added to those for nodes without a pod network. Without any, agents tolerate every taint.
  tolerations: []
  # Labels of the nodes for etcd pods.
  nodeSelector: {}
  # Labels to add to etcd pods.
  podLabels: {}
  # Annotations to add to etcd pods.
  podAnnotations: {}
  # Default: system-node-critical for agents, and system-cluster-critical for the others.
  priorityClassName: ""

agent:
  # Agents to replace at a time; in Helm {rollingUpdate: {maxUnavailable: 1}} or {type:
  # OnDelete}.
  updateStrategy: {}
  # Replaces the default requests.
  resources: {}
  # Added to those for nodes without a pod network. Without any, agents tolerate every taint.
  tolerations: []
  # Labels of the nodes for agent pods.
  nodeSelector: {}
  # Labels to add to agent pods.
  podLabels: {}
  # Annotations to add to agent pods.
  podAnnotations: {}
  # Default: system-node-critical for agents, and system-cluster-critical for the others.
  priorityClassName: ""

# The pod settings also apply to the chart's Jobs, the UI and the clusterset.local server.
controller:
  # Number of controller pods.
  replicas: 2
  # Replaces the default requests.
  resources: {}
  # Added to those for nodes without a pod network. Without any, agents tolerate every taint.
  tolerations: []
  # Labels of the nodes for controller pods.
  nodeSelector: {}
  # Labels to add to controller pods.
  podLabels: {}
  # Annotations to add to controller pods.
  podAnnotations: {}
  # Default: system-node-critical for agents, and system-cluster-critical for the others.
  priorityClassName: ""

# A hook installs Gateway API's CRDs if they are missing; see docs/use/gateway.md.
gateway:
  # Serve Gateway API and Ingress; gateway.enabled=false removes the gateway.
  enabled: false
  # How clients reach Gateways, mode loadbalancer or nodes.
  addresses: "loadbalancer"
  # Load balancer mode of Ingresses: shared or dedicated.
  ingressMode: "shared"

# Addresses for LoadBalancer Services and Gateways, each a CIDR or FIRST-LAST.
addressPool: []

# Node ports, load balancer IPs and external IPs; see docs/use/services.md.
loadBalancer: {}
  # # random (default) or maglev, for external clients. A Service's annotation
  # # service.cilium.io/lb-algorithm overrides it; see docs/use/annotations.md.
  # algorithm: "random"
  # # Do not serve the externalIPs of Services, which can divert any address's traffic; cni mode
  # # only.
  # ignoreExternalIPs: false
  # # Names of L3 interfaces, such as tailscale0, that serve node ports too; cni mode only.
  # l3Interfaces: ...

# One port for peers that cannot reach this cluster's nodes; see
# docs/use/networks.md#clusters-behind-nat.
transit:
  # Type of the Service causeway-transit: LoadBalancer or NodePort. In Helm, empty means off.
  service: ""
  # Port of the transit load balancer, such as 443 (default: ports.transit).
  servicePort: 0
  # Leave UDP out of the transit Service, for load balancers that cannot serve both protocols.
  tcpOnly: false
  # Annotations of the transit Service.
  annotations: {}
  # HOST:PORT at which peers dial the transit port (default: the Service's addresses).
  addresses: []
  # Relay between all transit peers that agree to it; see docs/use/networks.md#hubs.
  hub: false
  # Dial peers' transit ports through the HTTP proxy at URL; empty stops that.
  proxy: ""
  # Comma-separated list of domains, IPs and CIDRs to dial without that proxy.
  noProxy: ""
  # Secret with that proxy's USER:PASSWORD under the key credentials.
  proxySecret: ""
  # Secret with an HTTPS proxy's CA as ca.crt.
  proxyCASecret: ""

# Limits for large meshes; see docs/use/sizing.md.
limits: {}
  # # Number of pod and node IPs in the mesh that fit in a node's BPF maps.
  # addresses: 524288
  # # Number of backends that fit, counted once for each Service port.
  # backends: 262144
  # # Number of Service addresses and ports that fit.
  # frontends: 65536
  # # Size of each connection table. By default it depends on the node's memory and CPUs.
  # connections: ...
  # # Memory limit in MiB of each proxy and tunnel process. Default: a quarter of the node's
  # # memory.
  # companionMemory: ...
  # # Number of etcd entries to import from each peer.
  # peerEntries: 250000

# Agent log level: debug, info, warn or error.
logLevel: "info"

# Log the proxies' requests as JSON in the agents' container logs.
accessLog: false

# Prometheus metrics and alerts; see docs/use/monitoring.md#alerts.
metrics:
  # Prometheus port on each node; 0 disables it.
  port: 7964
  # Create a PodMonitor for the Prometheus Operator.
  podMonitor: false
  # Create a PrometheusRule with Causeway's alerts.
  rules: false
  # Labels by which Prometheus selects those two, such as {release: kube-prometheus-stack}.
  labels: {}

# Grafana dashboards, as ConfigMaps for Grafana's sidecar.
dashboards:
  # Create the dashboards' ConfigMaps.
  enabled: false
  # Their namespace. Default: the release's.
  namespace: ""
  # Their labels.
  labels: {"grafana_dashboard":"1"}
  # Their annotations.
  annotations: {}

# Flow records; see docs/use/monitoring.md.
flows: {}
  # # Record flows.
  # enabled: true
  # # Flow records that each node keeps.
  # buffer: 8192
  # # Maximum series of each flow metric on a node.
  # metricSeries: 1024
  # # Show peers the paths, trace IDs and DNS names of their traffic.
  # shareRequests: false
  # export:
  #   file:
  #     # Export flows to this path on each node; empty stops that.
  #     path: ""
  #     # Format of the file: hubble or causeway.
  #     format: "hubble"
  #     # Size in MiB at which the file is rotated.
  #     maxSize: 10
  #     # Rotated files to keep.
  #     maxBackups: 5
  #     # Compress rotated files.
  #     compress: false
  #   otlp:
  #     # Export flows to the OTLP/gRPC collector at HOST:PORT; empty stops that.
  #     endpoint: ""
  #     # Connect to that collector without TLS.
  #     insecure: false
  #     # Secret with the collector's CA as ca.crt.
  #     caSecret: ""
  #     # Secret with a client certificate as tls.crt and tls.key.
  #     certSecret: ""
  #     # Secret with request headers under the key headers.
  #     headersSecret: ""
  #   # Export only flows that match a filter, such as '{verdicts: [dropped]}'.
  #   include: []
  #   # Do not export flows that match a filter.
  #   exclude: []

# Hubble's API; see docs/use/flows.md#hubble-api.
hubble: {}
  # # Add the Service hubble-relay, and a client certificate for Hubble UI.
  # service: false
  # # Port for mTLS on each node. Without the Service it is off unless set (default 7959).
  # port: 0
  # # Serve Hubble's API without authentication on this loopback port of each node; 0 disables
  # # it.
  # loopbackPort: 0

# Spans of the L7 and gateway proxies; see docs/use/monitoring.md.
tracing: {}
  # # Send the proxies' spans to the OTLP/gRPC collector at URL.
  # endpoint: ""
  # # Secret with the trace collector's CA as ca.crt.
  # caSecret: ""
  # # Fraction of requests without a traceparent to trace, 0 to 1.
  # sampleRate: 0.01

# See docs/use/workload-identity.md and docs/use/workload-identity.md#federation.
workloadIdentity:
  # Give pods SPIFFE SVIDs; workloadIdentity.enabled=false stops that and deletes the workload
  # CA.
  enabled: false
  # Name of the SVID volume's CSI driver, or none (default csi.spiffe.io).
  csiDriver: ""
  # The kubelet's root directory, for the SVID volume (default /var/lib/kubelet).
  kubeletDir: ""
  # The cluster's SPIFFE trust domain (default CLUSTER.causeway).
  trustDomain: ""
  # Level at which pods share a SPIFFE ID: namespace, service-account (default) or pod.
  granularity: ""
  # Add the names of a pod's Services in this DNS domain, such as cluster.local, to its SVID.
  dnsDomain: ""
  # Serve the SPIFFE bundle endpoint on this TCP port of the controller.
  bundleEndpointPort: 0
  # Name of a TLS Secret for the bundle endpoint, which selects the profile https_web.
  bundleEndpointSecret: ""
  # SVID lifetime, a duration from 10s to 24h (default 1h).
  ttl: ""
  # Secret in Causeway's namespace with the signing CA (tls.crt, tls.key, ca.crt). Default:
  # generated.
  caSecret: ""
  # URL of the CA that signs a short-lived workload CA: cert-manager:KIND/NAME or
  # vault://HOST:PORT/MOUNT?OPTIONS.
  caIssuer: ""
  # JWT-SVIDs; see docs/use/workload-identity.md#jwt-svids.
  jwt:
    # URL in the iss claim of JWT-SVIDs, at which you publish OIDC discovery.
    issuer: ""
    # JWT-SVID lifetime, a duration from 10s to 1h (default 5m).
    ttl: ""
    # TCP port of OIDC discovery, with workloadIdentity.jwt.issuer (default 7975).
    port: 0

# Lets the controller read the Secrets of policies; see docs/use/policy.md#tls-inspection.
tlsInspection:
  # Let network policies use Secrets and inspect TLS; tlsInspection.enabled=false stops that
  # and deletes the root CA.
  enabled: false

# The CA for TLS inspection; see docs/use/workload-identity.md#certificate-authorities.
inspectionCA:
  # URL of the CA that signs a short-lived CA for TLS inspection, as for
  # workloadIdentity.caIssuer.
  issuer: ""
  # Secret in Causeway's namespace with the CA (tls.crt, tls.key, ca.crt). Default: a
  # generated root.
  secret: ""

# See docs/use/share.md#serviceexports.
clustersetDNS:
  # Run a DNS server for clusterset.local, to which cluster DNS can forward the zone.
  enabled: false
  # Cluster IP of that server (default: Kubernetes picks one).
  clusterIP: ""

# Authoritative DNS for names that several clusters serve; see
# docs/use/load-balancers.md#global-dns.
globalDNS:
  # Serve these DNS zones, such as global.example.com; empty disables global DNS.
  zones: []
  # How resolvers reach the DNS servers, as mode loadbalancer or nodes.
  mode: ""
  # The nodes' port behind the DNS load balancer (default 7953).
  port: 0
  # Annotations of the DNS Service.
  annotations: {}
  # IPs for this cluster's NS record (default: the load balancer's, or three nodes').
  addresses: []
  # Peers that the NS records may name (default: those without an import scope).
  nameServerPeers: []
  # TTL of DNS responses, a duration from 0s to 1h (default 10s).
  ttl: ""
  # Avoid clusters whose public address does not accept connections.
  probe: false
  # Make _acme-challenge.NAME a CNAME for NAME in this domain.
  acmeDomain: ""
  # UDP responses per second and node to one network, or -1 for any (default 200).
  rateLimit: 0
  # Resolvers for the delegation check, each IP[:PORT] (default: the nodes').
  resolvers: []
  # Do not check the zones' delegation.
  skipDelegationCheck: false

# A web UI that teams share; see docs/use/flows.md#shared-ui. Unless you allow a source,
# only kubectl port-forward reaches it.
ui:
  # Run the shared web UI in the cluster; ui.enabled=false removes it.
  enabled: false
  # Path under which browsers see the UI, such as /causeway.
  basePath: ""
  # Namespaces whose pods may connect to the UI.
  allowNamespaces: []
  # CIDRs that may connect to the UI.
  allowCIDRs: []
  # Let Causeway's gateways connect to the UI.
  allowGateways: false
  # IPs, CIDRs or DNS names of the SSO proxy. Whoever has such an address can act as any user.
  # Without any, users need a Kubernetes token.
  trustedProxies: []
  # Header with the user, which the proxy must always set or remove. Default:
  # X-Forwarded-User.
  userHeader: ""
  # Header with the groups, which the proxy must always set or remove. Default: no groups.
  groupsHeader: ""
  # Prefix of that user's name in RBAC.
  userPrefix: ""
  # Prefix of those groups' names in RBAC.
  groupPrefix: ""
  # Groups that may run observe through the UI, without pods/exec.
  observers: []
  # Port on which agents serve the UI.
  agentPort: 0
