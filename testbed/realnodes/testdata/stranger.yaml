# Only the pods of traffic.yaml may reach the backends of mesh.yaml. A stranger keeps trying.
# Within a chained cluster, a NetworkPolicy would be left to the primary plugin.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: backend}
spec:
  endpointSelector: {matchLabels: {app: backend}}
  ingress:
  - fromEndpoints:
    - matchLabels: {app: traffic}
      matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west]}]
---
apiVersion: v1
kind: Pod
metadata: {name: stranger}
spec:
  containers:
  - name: main
    image: images.test/workload:1
    # Each attempt takes 8 s, but repeats its SYN meanwhile.
    args: [repeat, "http://10.96.0.40", "http://10.96.0.40", "http://10.96.0.40", "http://10.96.0.40"]
