# Denies west's pods at the pod web, and admits everyone else. The value is an optional node IP to deny too.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: deny-peer}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
  - fromEntities: [all]
  ingressDeny:
  - fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: west}}]
  {{- with .}}
  - fromCIDR: ["{{.}}/32"]
  {{- end}}
