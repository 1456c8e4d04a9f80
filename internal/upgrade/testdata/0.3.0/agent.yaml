bpffs: /run/causeway-saved-0.3.0/east/node1/bpf
cgroup: /sys/fs/cgroup/unified/cwe6f914/east/node1
cluster:
  id: 1
  name: east
  podCIDRs:
  - 10.1.0.0/16
  - fd00:10:1::/48
  serviceCIDRs:
  - 100.64.64.0/18
  - fd00:100:1::/112
encryption:
  cgroup: /sys/fs/cgroup/unified/cwe6f914/east/node1/wireguard
  deviceName: cwe6f914-0101w
  mode: all
gossip:
  keyFile: /run/causeway-saved-0.3.0/east/node1/gossip.key
  mesh: cwe6f914
kvstore:
  caFile: /run/causeway-saved-0.3.0/east/node1/pki/ca.crt
  certFile: /run/causeway-saved-0.3.0/east/node1/pki/agent.crt
  endpoints:
  - https://172.29.1.2:2379
  keyFile: /run/causeway-saved-0.3.0/east/node1/pki/agent.key
node:
  address: 172.29.1.11
  name: node1
  podCIDRs:
  - 10.1.1.0/24
  - fd00:10:1:1::/64
nodeCredentials:
  enabled: true
  joinTokenFile: /run/causeway-saved-0.3.0/east/node1/join-token
peering:
  transitEndpoints:
  - transit.east.example:443
proxy:
  cgroup: /sys/fs/cgroup/unified/cwe6f914/east/node1/proxy
socket: /run/causeway-saved-0.3.0/east/node1/agent.sock
stateDir: /run/causeway-saved-0.3.0/east/node1/state
transit:
  node: true
workloadIdentity:
  enabled: true
