# Keeps all pods of west out of the store. See docs/use/application.md.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: deny-west, namespace: store}
spec:
  endpointSelector: {}
  ingressDeny:
  - fromEndpoints:
    - matchLabels: {io.cilium.k8s.policy.cluster: west}
      # Without this, the rule denies only west's pods in the namespace store.
      matchExpressions: [{key: io.kubernetes.pod.namespace, operator: Exists}]
