# Denies all traffic of the store's pods, except the calls that they need.
# See docs/use/application.md.
#
# An allow rule matches only the local cluster, unless it uses the cluster label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: store}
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
metadata: {name: web, namespace: store}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  # The gateways of all connected clusters.
  - from:
    - namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}
    ports: [{port: 8080}]
  egress:
  - to:
    - podSelector:
        matchLabels: {app: stock}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
    ports: [{port: 5000}]
  - to:
    - podSelector:
        matchLabels: {app: db}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
    ports: [{port: 5432}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: stock, namespace: store}
spec:
  podSelector: {matchLabels: {app: stock}}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: web}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
    ports: [{port: 5000}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, namespace: store}
spec:
  podSelector: {matchLabels: {app: db}}
  # The rules between the databases are for replication.
  ingress:
  - from:
    - podSelector:
        matchExpressions:
        - {key: app, operator: In, values: [web, db]}
        - {key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}
    ports: [{port: 5432}]
  egress:
  - to:
    - podSelector:
        matchLabels: {app: db}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
    ports: [{port: 5432}]
