# For "systemctl enable --now causeway-agent". Put your own values into these
# lines, and see whether an agent can start with them:
#
#     clustermesh agent --config /etc/causeway/agent.yaml --check
#
# Before the first start, write the output of "clustermesh node token NODE" to
# /etc/causeway/join-token.

# The same on all nodes of the cluster. The CIDRs may overlap those of peers.
cluster: {name: east, podCIDRs: [10.1.0.0/16], serviceCIDRs: [100.64.64.0/18]}

# This node's address on the network between the nodes, and its part of podCIDRs.
node: {address: 192.0.2.11, podCIDRs: [10.1.1.0/24]}

kvstore: {endpoints: ["https://192.0.2.2:2379"]}
nodeCredentials: {enabled: true}

# Prometheus reads metrics here.
#metrics: {listen: "127.0.0.1:9464"}

# On a node of Kubernetes, services and pods come from its API server.
#kubernetes: {kubeconfig: /etc/causeway/kubeconfig}
