# Causeway's Helm values in east. See docs/use/application.md.
clusterName: east
image: registry.example.com/causeway/clustermesh:v1
gateway: {enabled: true}
# Unused addresses on the nodes' subnet. Omit them if a cloud provides load balancers.
addressPool: [192.0.2.128/28]
