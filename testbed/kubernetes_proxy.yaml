---
# What a cluster has besides whose pods are connected by other plugins than Causeway's: kube-proxy, as in most clusters. Its nodes reach the API server without it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kube-proxy
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kube-proxy
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:node-proxier
subjects:
- kind: ServiceAccount
  name: kube-proxy
  namespace: kube-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kube-proxy
  namespace: kube-system
  labels: {k8s-app: kube-proxy}
spec:
  selector:
    matchLabels: {k8s-app: kube-proxy}
  template:
    metadata:
      labels: {k8s-app: kube-proxy}
    spec:
      serviceAccountName: kube-proxy
      priorityClassName: system-node-critical
      hostNetwork: true
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
      - name: kube-proxy
        image: kube-proxy:v1.37.3
        args:
        - --proxy-mode=nftables
        - --cluster-cidr={{.PodCIDRs}}
        - --hostname-override=$(NODE_NAME)
        # Limits of connections are the machine's, which the bed leaves alone.
        - --conntrack-max-per-core=0
        - --conntrack-min=0
        - --conntrack-tcp-timeout-established=0
        - --conntrack-tcp-timeout-close-wait=0
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: KUBERNETES_SERVICE_HOST, value: "{{.APIServer}}"}
        - {name: KUBERNETES_SERVICE_PORT, value: "{{.APIServerPort}}"}
        securityContext: {privileged: true}
