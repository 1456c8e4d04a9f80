# It has kindnet's name, by which installers recognize the pod network.
apiVersion: v1
kind: ServiceAccount
metadata: {name: kindnet, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kindnet}
rules: [{apiGroups: [""], resources: [nodes], verbs: [watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kindnet}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kindnet}
subjects: [{kind: ServiceAccount, name: kindnet, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kindnet, namespace: kube-system, labels: {app: kindnet, k8s-app: kindnet}}
spec:
  selector: {matchLabels: {app: kindnet}}
  template:
    metadata: {labels: {app: kindnet, k8s-app: kindnet}}
    spec:
      hostNetwork: true
      serviceAccountName: kindnet
      tolerations: [{operator: Exists}]
      volumes:
      - {name: cni-cfg, hostPath: {path: /etc/cni/net.d}}
      - {name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
      containers:
      - name: kindnet-cni
        image: images.test/workload:1
        args: [podnet]
        env:
        - {name: POD_SUBNET, value: "{{.PodCIDR}}"}
        - {name: CONTROL_PLANE_ENDPOINT, value: "{{.Name}}-1:6443"}
        securityContext: {capabilities: {add: [NET_ADMIN, NET_RAW]}}
        volumeMounts:
        - {name: cni-cfg, mountPath: /etc/cni/net.d}
        - {name: lock, mountPath: /run/xtables.lock}
