cluster:
  name: east
  id: 7
k8sServiceHost: 192.0.2.5
k8sServicePort: 6443
kubeProxyReplacement: true
MTU: 1400
routingMode: native
ipv4NativeRoutingCIDR: 10.8.0.0/14
ipam:
  operator:
    clusterPoolIPv4PodCIDRList: [10.8.0.0/16]
bpf: {masquerade: true}
cni: {binPath: /var/lib/cni/bin}
encryption: {enabled: true, type: wireguard}
policyEnforcementMode: always
ingressController: {enabled: true}
l2announcements: {enabled: true}
bgpControlPlane: {enabled: true}
bandwidthManager: {enabled: true}
hubble:
  eventBufferCapacity: "16383"
  relay: {enabled: true}
  ui: {enabled: true}
  export: {static: {enabled: true}}
clustermesh:
  useAPIServer: true
  policyDefaultLocalCluster: true
  defaultGlobalNamespace: false
  config:
    enabled: true
    clusters:
    - {name: east, ips: [192.0.2.11], port: 32379}
    - {name: west, ips: [198.51.100.11, 198.51.100.12], port: 32379}
    - {name: north, address: mesh.north.example.com, port: 2379}
