# Causeway's Helm values in west. See docs/use/application.md.
clusterName: west
image: registry.example.com/causeway/clustermesh:v1
gateway: {enabled: true}
# Unused addresses on the nodes' subnet. Omit them if a cloud provides load balancers.
addressPool: [192.0.2.144/28]
