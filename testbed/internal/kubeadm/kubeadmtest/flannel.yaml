# The objects have Flannel's usual names, by which installers recognize it.
apiVersion: v1
kind: Namespace
metadata: {name: kube-flannel}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: flannel, namespace: kube-flannel}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: flannel}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: flannel}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: flannel}
subjects: [{kind: ServiceAccount, name: flannel, namespace: kube-flannel}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kube-flannel-cfg, namespace: kube-flannel}
data:
  net-conf.json: '{"Network": "POD_CIDR", "Backend": {"Type": "vxlan"}}'
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-flannel-ds, namespace: kube-flannel, labels: {app: flannel, k8s-app: flannel}}
spec:
  selector: {matchLabels: {app: flannel}}
  template:
    metadata: {labels: {app: flannel}}
    spec:
      hostNetwork: true
      serviceAccountName: flannel
      tolerations: [{operator: Exists}]
      volumes:
      - {name: config, configMap: {name: kube-flannel-cfg}}
      - {name: cni, hostPath: {path: /etc/cni/net.d}}
      - {name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
      containers:
      - name: kube-flannel
        image: images.test/flannel:1
        # Flannel's CNI plugin is a separate project, which only calls bridge with the
        # settings in subnet.env. This script writes them into the configuration instead.
        command:
        - sh
        - -ec
        - |
          configure() {
            until [ -e /run/flannel/subnet.env ]; do sleep 1; done
            . /run/flannel/subnet.env
            cat >/etc/cni/net.d/flannel.new <<END
          {"cniVersion": "1.0.0", "name": "cbr0", "plugins": [
            {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipMasq": false, "mtu": $FLANNEL_MTU,
              "ipam": {"type": "host-local", "routes": [{"dst": "$FLANNEL_NETWORK"}],
                "ranges": [[{"subnet": "${FLANNEL_SUBNET%.*}.0/24"}]]}},
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "bandwidth", "capabilities": {"bandwidth": true}}]}
          END
            mv /etc/cni/net.d/flannel.new /etc/cni/net.d/10-flannel.conflist
          }
          configure &
          exec flanneld --kube-subnet-mgr --ip-masq
        env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {capabilities: {add: [NET_ADMIN, NET_RAW]}}
        volumeMounts:
        - {name: config, mountPath: /etc/kube-flannel}
        - {name: cni, mountPath: /etc/cni/net.d}
        - {name: lock, mountPath: /run/xtables.lock}
