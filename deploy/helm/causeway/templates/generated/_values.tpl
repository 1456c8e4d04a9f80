{{/* Generated from the options' declarations by go tool task gen. Do not edit. */}}

{{/* The sections of the agents' configuration that have such keys. */}}
{{- define "causeway.sections" }}cluster kubernetes nodeCredentials policy peering node encryption gossip controlPorts loadBalancer transit maps companions proxy workloadIdentity globalDNS
{{- end }}

{{/* The keys of .section that are copies of values. */}}
{{- define "causeway.settings" }}

{{- if eq .section "cluster" }}
{{- with .root.Values.clusterLabels }}
  labels: {{ toJson . }}
{{- end }}
{{- with .root.Values.routeByAddress }}
  routeByAddress: {{ toJson . }}
{{- end }}
{{- with .root.Values.exclusivePodCIDRs }}
  exclusivePodCIDRs: {{ toJson . }}
{{- end }}
{{- with .root.Values.standby }}
  standby: {{ toJson . }}
{{- end }}
{{- with .root.Values.externalBackendCIDRs }}
  externalBackendCIDRs: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "kubernetes" }}
{{- with (.root.Values.nodeCIDRs).allocate }}
  allocateNodeCIDRs: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).healthz }}
  healthz: {{ print ":" . | toJson }}
{{- end }}
{{- end }}

{{- if eq .section "nodeCredentials" }}
{{- with .root.Values.nodeCredentials }}
  enabled: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "policy" }}
{{- with (.root.Values.policy).mode }}
  mode: {{ toJson . }}
{{- end }}
{{- with (.root.Values.policy).audit }}
  audit: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "peering" }}
{{- with .root.Values.aliases }}
  aliases: {{ toJson . }}
{{- end }}
{{- with .root.Values.aliasPodIPs }}
  aliasPodIPs: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).peering }}
  port: {{ toJson . }}
{{- end }}
{{- with (.root.Values.transit).addresses }}
  transitEndpoints: {{ toJson . }}
{{- end }}
{{- with (.root.Values.limits).peerEntries }}
  quota: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "node" }}
{{- with .root.Values.vxlanPort }}
  vxlanPort: {{ toJson . }}
{{- end }}
{{- with .root.Values.mtu }}
  mtu: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "encryption" }}
{{- with (.root.Values.ports).wireguard }}
  ports: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "gossip" }}
{{- with (.root.Values.ports).gossip }}
  port: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).meshGossip }}
  meshPort: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "controlPorts" }}
{{- with (.root.Values.ports).etcdPeer }}
  etcdPeer: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).nodeAPI }}
  nodeAPI: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).holder }}
  holder: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "loadBalancer" }}
{{- with (.root.Values.loadBalancer).algorithm }}
  algorithm: {{ toJson . }}
{{- end }}
{{- with (.root.Values.loadBalancer).ignoreExternalIPs }}
  ignoreExternalIPs: {{ toJson . }}
{{- end }}
{{- with (.root.Values.loadBalancer).l3Interfaces }}
  l3Interfaces: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "transit" }}
{{- with (.root.Values.transit).service }}
  expose: true
{{- end }}
{{- with (.root.Values.transit).hub }}
  hub: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).transit }}
  port: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).transitCluster }}
  clusterPort: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).transitForward }}
  forwardPort: {{ toJson . }}
{{- end }}
{{- with (.root.Values.transit).proxy }}
  proxy: {{ toJson . }}
{{- end }}
{{- with (.root.Values.transit).noProxy }}
  noProxy: {{ toJson . }}
{{- end }}
{{- with (.root.Values.transit).proxySecret }}
  proxyCredentialsFile: "/etc/causeway-secrets/transit-proxy/credentials"
{{- end }}
{{- with (.root.Values.transit).proxyCASecret }}
  proxyCAFile: "/etc/causeway-secrets/transit-proxy-ca/ca.crt"
{{- end }}
{{- end }}

{{- if eq .section "maps" }}
{{- with (.root.Values.limits).addresses }}
  addresses: {{ toJson . }}
{{- end }}
{{- with (.root.Values.limits).backends }}
  backends: {{ toJson . }}
{{- end }}
{{- with (.root.Values.limits).frontends }}
  frontends: {{ toJson . }}
{{- end }}
{{- with (.root.Values.limits).connections }}
  connections: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "companions" }}
{{- with (.root.Values.limits).companionMemory }}
  memory: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "proxy" }}
{{- with .root.Values.accessLog }}
  accessLogStdout: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "workloadIdentity" }}
{{- with (.root.Values.workloadIdentity).enabled }}
  enabled: {{ toJson . }}
{{- end }}
{{- with (.root.Values.workloadIdentity).csiDriver }}
  csiDriver: {{ toJson . }}
{{- end }}
{{- with (.root.Values.ports).workloadAPI }}
  port: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "globalDNS" }}
{{- with (.root.Values.globalDNS).zones }}
  zones: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).addresses }}
  addresses: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).nameServerPeers }}
  nameServerPeers: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).ttl }}
  ttl: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).probe }}
  probe: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).acmeDomain }}
  acmeDomain: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).rateLimit }}
  rateLimit: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).resolvers }}
  resolvers: {{ toJson . }}
{{- end }}
{{- with (.root.Values.globalDNS).skipDelegationCheck }}
  skipDelegationCheck: {{ toJson . }}
{{- end }}
{{- end }}

{{- if eq .section "" }}
{{- with .root.Values.routing }}
routing: {{ toJson . }}
{{- end }}
{{- with .root.Values.bigTCP }}
bigTCP: {{ toJson . }}
{{- end }}
{{- with .root.Values.acknowledge }}
acknowledge: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The controller's flags that are copies of values. */}}
{{- define "causeway.controllerFlags" }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).granularity }}
- {{ print "--svid-granularity=" . | quote }}
{{- end }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).dnsDomain }}
- {{ print "--svid-dns-domain=" . | quote }}
{{- end }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).bundleEndpointPort }}
- {{ print "--bundle-endpoint-port=" (int64 .) | quote }}
{{- end }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).bundleEndpointSecret }}
- {{ print "--bundle-endpoint-secret=" . | quote }}
{{- end }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).ttl }}
- {{ print "--svid-ttl=" . | quote }}
{{- end }}
{{- with and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).caSecret }}
- {{ print "--workload-ca-secret=" . | quote }}
{{- end }}
{{- end }}

{{/* The UI's flags that are copies of values. */}}
{{- define "causeway.uiFlags" }}
{{- with (.Values.ui).basePath }}
- {{ print "--base-path=" . | quote }}
{{- end }}
{{- with (.Values.ui).userHeader }}
- {{ print "--user-header=" . | quote }}
{{- end }}
{{- with (.Values.ui).groupsHeader }}
- {{ print "--groups-header=" . | quote }}
{{- end }}
{{- with (.Values.ui).userPrefix }}
- {{ print "--user-prefix=" . | quote }}
{{- end }}
{{- with (.Values.ui).groupPrefix }}
- {{ print "--group-prefix=" . | quote }}
{{- end }}
{{- end }}

{{/* The ports in effect, as a YAML map. */}}
{{- define "causeway.ports" }}
gossip: {{ (.Values.ports).gossip | int | default 7956 }}
meshGossip: {{ (.Values.ports).meshGossip | int | default 7957 }}
peering: {{ (.Values.ports).peering | int | default 7958 }}
etcdClient: {{ (.Values.ports).etcdClient | int | default 7961 }}
etcdPeer: {{ (.Values.ports).etcdPeer | int | default 7962 }}
etcdHealth: {{ (.Values.ports).etcdHealth | int | default 7963 }}
nodeAPI: {{ (.Values.ports).nodeAPI | int | default 7966 }}
holder: {{ (.Values.ports).holder | int | default 7968 }}
healthz: {{ (.Values.ports).healthz | int | default 10256 }}
transit: {{ (.Values.ports).transit | int | default 7970 }}
transitCluster: {{ (.Values.ports).transitCluster | int | default 7971 }}
transitForward: {{ (.Values.ports).transitForward | int | default 7972 }}
workloadAPI: {{ (.Values.ports).workloadAPI | int | default 7967 }}
{{- end }}
