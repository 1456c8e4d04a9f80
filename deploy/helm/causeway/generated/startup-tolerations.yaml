- effect: NoSchedule
  key: node.kubernetes.io/not-ready
  operator: Exists
- effect: NoSchedule
  key: node.kubernetes.io/network-unavailable
  operator: Exists
- effect: NoSchedule
  key: node.cloudprovider.kubernetes.io/uninitialized
  operator: Exists
- effect: NoSchedule
  key: node-role.kubernetes.io/control-plane
  operator: Exists
- key: causeway.io/agent-not-ready
  operator: Exists
- key: startup-taint.cluster-autoscaler.kubernetes.io/causeway
  operator: Exists
- key: node.cilium.io/agent-not-ready
  operator: Exists
