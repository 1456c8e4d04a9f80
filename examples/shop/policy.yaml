# Closes the namespace shop, in audit mode. See docs/use/default-deny.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: default-deny
  namespace: shop
  annotations: {causeway.io/audit: "true"}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  egress:
  - to:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: kube-system}
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cart
  namespace: shop
  annotations: {causeway.io/audit: "true"}
spec:
  podSelector: {matchLabels: {app: cart}}
  ingress:
  - from:
    # This cluster's frontends. Other CNI plugins do not know the cluster label.
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: web}
      podSelector:
        matchLabels: {app: frontend}
    # The frontends of both clusters.
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: web}
      podSelector:
        matchLabels: {app: frontend}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
    # - namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}
    ports: [{port: 8080}]
