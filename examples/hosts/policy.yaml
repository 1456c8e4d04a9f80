# Only east's orders may reach the VM's database. See docs/use/hosts.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
  - from:
    - podSelector: {matchLabels: {app: orders, io.cilium.k8s.policy.cluster: east}}
    ports: [{port: 5432}]
