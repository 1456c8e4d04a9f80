# A host firewall that allows everything.
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: firewall}
spec:
  nodeSelector: {}
  ingress: [{fromEntities: [all]}]
  egress: [{toEntities: [all]}]
