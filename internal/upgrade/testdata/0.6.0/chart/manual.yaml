---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
rules:
- apiGroups:
  - ""
  resources:
  - services
  - namespaces
  - pods
  - nodes
  verbs:
  - list
  - watch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - nodes
  - pods
  - services
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  - serviceimports
  verbs:
  - list
  - watch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports/status
  - serviceimports/status
  verbs:
  - patch
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - clusternetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - clusternetworkpolicies/status
  verbs:
  - patch
- apiGroups:
  - cilium.io
  resources:
  - ciliumnetworkpolicies
  - ciliumclusterwidenetworkpolicies
  - ciliumcidrgroups
  - ciliumlocalredirectpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - cilium.io
  resources:
  - ciliumnetworkpolicies/status
  - ciliumclusterwidenetworkpolicies/status
  verbs:
  - patch
- apiGroups:
  - causeway.io
  resources:
  - agentqueries
  - agentcommands
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - causeway.io
  resources:
  - agentqueries/status
  - agentcommands/status
  verbs:
  - update
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - serviceexports.multicluster.x-k8s.io
  - serviceimports.multicluster.x-k8s.io
  - clusternetworkpolicies.policy.networking.k8s.io
  - ciliumnetworkpolicies.cilium.io
  - ciliumclusterwidenetworkpolicies.cilium.io
  - ciliumcidrgroups.cilium.io
  - ciliumlocalredirectpolicies.cilium.io
  - agentqueries.causeway.io
  - agentcommands.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - crd.projectcalico.org
  resources:
  - globalnetworkpolicies
  verbs:
  - list
- apiGroups:
  - crd.projectcalico.org
  resources:
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - vpcresources.k8s.aws
  resources:
  - securitygrouppolicies
  verbs:
  - list
- apiGroups:
  - crd.antrea.io
  resources:
  - clusternetworkpolicies
  verbs:
  - list
- apiGroups:
  - crd.antrea.io
  resources:
  - networkpolicies
  verbs:
  - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-mirror
rules:
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - create
  - patch
  - delete
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - create
  - patch
  - delete
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - create
  - patch
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: taint
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-network
rules:
- apiGroups:
  - ""
  resources:
  - nodes/status
  verbs:
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: taint
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-taint
rules:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
rules:
- apiGroups:
  - ""
  resources:
  - services
  - namespaces
  - nodes
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - services/status
  verbs:
  - patch
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - causeway.io
  resources:
  - controllercommands
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - causeway.io
  resources:
  - controllercommands/status
  verbs:
  - update
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - controllercommands.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - watch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  verbs:
  - list
  - watch
- apiGroups:
  - causeway.io
  resources:
  - peerings
  verbs:
  - list
  - watch
- apiGroups:
  - causeway.io
  resources:
  - peerings/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - peerings.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - serviceexports.multicluster.x-k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - causeway.io
  resources:
  - peerings
  verbs:
  - create
  - update
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - create
  - patch
  - delete
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  verbs:
  - create
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller-leftovers
rules:
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
rules:
- apiGroups:
  - ""
  resources:
  - persistentvolumes
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
- apiGroups:
  - ""
  resourceNames:
  - cluster-autoscaler-status
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - karpenter.sh
  resources:
  - nodeclaims
  verbs:
  - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
rules:
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - causeway-agent-upgrade
  resources:
  - clusterrolebindings
  verbs:
  - get
  - delete
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-operator
rules:
- apiGroups:
  - causeway.io
  resources:
  - agentqueries
  - agentcommands
  verbs:
  - create
  - get
  - list
  - watch
  - patch
  - delete
- apiGroups:
  - causeway.io
  resources:
  - controllercommands
  verbs:
  - create
  - get
  - list
  - watch
  - patch
  - delete
- apiGroups:
  - apps
  resourceNames:
  - causeway-controller
  resources:
  - deployments
  verbs:
  - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-reader
rules:
- apiGroups:
  - causeway.io
  resources:
  - agentqueries
  verbs:
  - create
  - get
  - list
  - watch
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
rules:
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - serviceexports.multicluster.x-k8s.io
  - serviceimports.multicluster.x-k8s.io
  - agentqueries.causeway.io
  - agentcommands.causeway.io
  - controllercommands.causeway.io
  - ciliumnetworkpolicies.cilium.io
  - ciliumclusterwidenetworkpolicies.cilium.io
  - ciliumcidrgroups.cilium.io
  - ciliumlocalredirectpolicies.cilium.io
  - ciliumenvoyconfigs.cilium.io
  - ciliumclusterwideenvoyconfigs.cilium.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - gateway.networking.k8s.io
  resourceNames:
  - causeway
  resources:
  - gatewayclasses
  verbs:
  - get
  - list
  - watch
  - delete
- apiGroups:
  - ""
  resources:
  - nodes
  - pods
  verbs:
  - list
- apiGroups:
  - apps
  resources:
  - daemonsets
  verbs:
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  verbs:
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - csidrivers
  verbs:
  - get
- apiGroups:
  - ""
  resourceNames:
  - kube-system
  resources:
  - namespaces
  verbs:
  - get
- apiGroups:
  - networking.k8s.io
  resourceNames:
  - kubernetes
  resources:
  - servicecidrs
  verbs:
  - get
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - peerings.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - ""
  resourceNames:
  - kubeadm-config
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - admissionregistration.k8s.io
  resources:
  - mutatingwebhookconfigurations
  - validatingwebhookconfigurations
  verbs:
  - list
- apiGroups:
  - cilium.io
  resources:
  - ciliumenvoyconfigs
  - ciliumclusterwideenvoyconfigs
  verbs:
  - list
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - list
- apiGroups:
  - causeway.io
  resources:
  - routepolicies
  verbs:
  - list
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - list
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses
  - gateways
  - listenersets
  - httproutes
  - grpcroutes
  - tlsroutes
  - tcproutes
  - udproutes
  - backendtlspolicies
  - referencegrants
  verbs:
  - list
- apiGroups:
  - ""
  resourceNames:
  - cilium-config
  - causeway-handover
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - crd.projectcalico.org
  resources:
  - ippools
  - felixconfigurations
  - ipamblocks
  verbs:
  - list
- apiGroups:
  - projectcalico.org
  resources:
  - ippools
  - felixconfigurations
  verbs:
  - list
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - causeway-agent
  resources:
  - clusterroles
  verbs:
  - get
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - causeway-agent-mirror
  resources:
  - clusterroles
  verbs:
  - get
  - bind
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - causeway-agent-upgrade
  resources:
  - clusterrolebindings
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - persistentvolumes
  verbs:
  - get
  - list
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: taint
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-network
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent-network
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: taint
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-taint
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent-taint
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-controller
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller-leftovers
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-controller-leftovers
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-etcd-keeper
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-node-api
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-setup
subjects:
- kind: ServiceAccount
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: v1
data:
  agent.yaml: |
    cluster:
      name: "east"
      id: 0
      podCIDRs: ["10.244.0.0/16"]
      serviceCIDRs: ["10.96.0.0/12"]
      chained: false
    kubernetes:
      inCluster: true
    kvstore:
      endpoints: ["https://causeway-etcd-0.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-1.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-2.causeway-etcd.causeway-system.svc:7961"]
      caFile: /var/lib/causeway/pki/ca.crt
      certFile: /var/lib/causeway/pki/agent.crt
      keyFile: /var/lib/causeway/pki/agent.key
    encryption:
      mode: ""
      cgroup: /sys/fs/cgroup/causeway/wireguard
    masquerade: {}
    peering:
      masqueradePods: true
    metrics:
      listen: ":7964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
    logLevel: "info"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
    nodeAPI:
      namespace: "causeway-system"
      tokenFile: /var/run/secrets/causeway.io/token
    nodeCredentials:
      enabled: true
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: v1
data:
  spec.json: '{"members":0,"nodes":[],"onNodes":true,"token":"causeway","clientPort":7961,"peerPort":7962}'
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
---
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
  namespace: causeway-system
---
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-revoked-nodes
  namespace: causeway-system
---
apiVersion: v1
data:
  values.json: '{"accessLog":false,"acknowledge":[],"addressPool":[],"agent":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"tolerations":[],"updateStrategy":{}},"aliasPodIPs":false,"aliases":[],"apiServer":{"host":"192.0.2.1","port":"6443"},"authority":{"generate":true},"bigTCP":"","clusterID":0,"clusterLabels":{},"clusterName":"east","clustersetDNS":{"clusterIP":"","enabled":false},"cni":{"binDir":"","confDir":""},"controller":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","replicas":2,"resources":{},"tolerations":[]},"createNamespace":false,"dashboards":{"annotations":{},"enabled":false,"labels":{"grafana_dashboard":"1"},"namespace":""},"encryption":"","etcd":{"members":0,"nodeSelector":{},"nodes":[],"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"storageClass":"","storageSize":"2Gi","token":"","tolerations":[]},"exclusivePodCIDRs":false,"externalBackendCIDRs":[],"flows":{},"gateway":{"addresses":"loadbalancer","enabled":false,"ingressMode":"shared"},"globalDNS":{"acmeDomain":"","addresses":[],"annotations":{},"mode":"","nameServerPeers":[],"port":0,"probe":false,"rateLimit":0,"resolvers":[],"skipDelegationCheck":false,"ttl":"","zones":[]},"hubble":{},"image":"registry.example.com/causeway/clustermesh:v1","imagePullSecrets":[],"inspectionCA":{"issuer":"","secret":""},"limits":{},"loadBalancer":{},"logLevel":"info","masquerade":{},"masqueradePeers":true,"metrics":{"labels":{},"podMonitor":false,"port":7964,"rules":false},"mode":"cni","mtu":0,"nodeCIDRs":{},"nodeCredentials":true,"podCIDRs":["10.244.0.0/16"],"policy":{},"ports":{},"routeByAddress":"","routing":"","serviceCIDRs":["10.96.0.0/12"],"setup":{"check":true,"skipVirtualNodes":false},"standby":false,"tlsInspection":{"enabled":false},"tracing":{},"transit":{"addresses":[],"annotations":{},"hub":false,"noProxy":"","proxy":"","proxyCASecret":"","proxySecret":"","service":"","servicePort":0,"tcpOnly":false},"ui":{"agentPort":0,"allowCIDRs":[],"allowGateways":false,"allowNamespaces":[],"basePath":"","enabled":false,"groupPrefix":"","groupsHeader":"","observers":[],"trustedProxies":[],"userHeader":"","userPrefix":""},"vxlanPort":0,"workloadIdentity":{"bundleEndpointPort":0,"bundleEndpointSecret":"","caIssuer":"","caSecret":"","csiDriver":"","dnsDomain":"","enabled":false,"granularity":"","jwt":{"issuer":"","port":0,"ttl":""},"kubeletDir":"","trustDomain":"","ttl":""}}'
kind: ConfigMap
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
spec:
  minReadySeconds: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: agent
      app.kubernetes.io/name: causeway
  template:
    metadata:
      annotations:
        causeway.io/config: 4af04854ef60f894475d9ab5c846124437e50e9fbc81bf17ff14c09faa606689
        kubectl.kubernetes.io/default-container: agent
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
      containers:
      - args:
        - agent
        - --config=/etc/causeway/agent.yaml
        - --cni-conf-dir=/etc/cni/net.d
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: CAUSEWAY_DETECTED
          value: /etc/causeway-install/detected.yaml
        image: registry.example.com/causeway/clustermesh:v1
        livenessProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
            - --node=
            - --
          failureThreshold: 4
          periodSeconds: 30
          timeoutSeconds: 10
        name: agent
        ports:
        - containerPort: 7964
          hostPort: 7964
          name: metrics
          protocol: TCP
        readinessProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
            - --node=
            - --
          failureThreshold: 2
          periodSeconds: 15
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 50m
            memory: 256Mi
        securityContext:
          privileged: true
        startupProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
            - --node=
            - --
          failureThreshold: 240
          periodSeconds: 5
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/causeway
          name: config
          readOnly: true
        - mountPath: /etc/causeway-install
          name: install
          readOnly: true
        - mountPath: /sys/fs/bpf
          mountPropagation: Bidirectional
          name: bpf
        - mountPath: /sys/fs/cgroup
          mountPropagation: HostToContainer
          name: cgroup
        - mountPath: /run/causeway
          name: run
        - mountPath: /run/netns
          mountPropagation: HostToContainer
          name: netns
        - mountPath: /var/run/wireguard
          name: wireguard
        - mountPath: /var/lib/causeway
          name: state
        - mountPath: /etc/cni/net.d
          name: cni-conf
        - mountPath: /var/run/secrets/causeway.io
          name: node-api-token
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      hostPID: true
      initContainers:
      - args:
        - prepare-node
        - --mode=cni
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir=/opt/cni/bin
        - --cni-conf-dir=/etc/cni/net.d
        - --node-credentials
        command:
        - /clustermesh
        env:
        - name: CAUSEWAY_STAGE
          value: "true"
        image: registry.example.com/causeway/clustermesh:v1
        name: prepare
        resources: {}
        securityContext:
          privileged: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway
          name: state
        - mountPath: /opt/cni/bin
          name: cni-bin
        - mountPath: /etc/cni/net.d
          name: cni-conf
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      serviceAccountName: causeway-agent
      terminationGracePeriodSeconds: 10
      tolerations:
      - operator: Exists
      volumes:
      - configMap:
          name: causeway-agent
        name: config
      - configMap:
          name: causeway-install
        name: install
      - hostPath:
          path: /sys/fs/bpf
          type: DirectoryOrCreate
        name: bpf
      - hostPath:
          path: /sys/fs/cgroup
          type: Directory
        name: cgroup
      - hostPath:
          path: /run/causeway
          type: DirectoryOrCreate
        name: run
      - hostPath:
          path: /run/netns
          type: DirectoryOrCreate
        name: netns
      - hostPath:
          path: /run/wireguard
          type: DirectoryOrCreate
        name: wireguard
      - hostPath:
          path: /var/lib/causeway
          type: DirectoryOrCreate
        name: state
      - hostPath:
          path: /opt/cni/bin
          type: DirectoryOrCreate
        name: cni-bin
      - hostPath:
          path: /etc/cni/net.d
          type: DirectoryOrCreate
        name: cni-conf
      - name: node-api-token
        projected:
          sources:
          - serviceAccountToken:
              audience: causeway-controller
              expirationSeconds: 3600
              path: token
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 10%
    type: RollingUpdate
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
  namespace: causeway-system
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: controller
      app.kubernetes.io/name: causeway
  strategy:
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: controller
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: store
                  app.kubernetes.io/name: causeway
              topologyKey: kubernetes.io/hostname
            weight: 50
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: controller
                  app.kubernetes.io/name: causeway
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - args:
        - controller
        - --namespace=causeway-system
        - --etcd-endpoints=https://causeway-etcd-0.causeway-etcd.causeway-system.svc:7961,https://causeway-etcd-1.causeway-etcd.causeway-system.svc:7961,https://causeway-etcd-2.causeway-etcd.causeway-system.svc:7961
        - --log-level=info
        - --ca=/authority/ca.crt
        - --ca-key=/authority/ca.key
        - --health-socket=/run/controller/health.sock
        - --cluster=east
        - --chained=false
        - --node-api-address=$(NODE_API_IP)
        - --node-credentials
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: CAUSEWAY_ETCD_STATE
          value: causeway-etcd-state
        - name: CAUSEWAY_EXTERNAL_BACKEND_CIDRS
          value: none
        - name: NODE_API_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        image: registry.example.com/causeway/clustermesh:v1
        name: controller
        readinessProbe:
          exec:
            command:
            - /clustermesh
            - controller
            - ready
            - --health-socket=/run/controller/health.sock
          periodSeconds: 10
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 20m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /authority
          name: authority
          readOnly: true
        - mountPath: /run/controller
          name: health
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-controller
      tolerations:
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
      volumes:
      - name: authority
        secret:
          defaultMode: 288
          secretName: causeway-authority
      - emptyDir:
          medium: Memory
        name: health
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "1"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup-d08e9c6b
  namespace: causeway-system
spec:
  backoffLimit: 4
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values:
        - 2
  template:
    metadata:
      labels:
        app.kubernetes.io/component: setup
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      containers:
      - args:
        - prepare-cluster
        - --namespace=causeway-system
        - --cluster-name=east
        - --release=causeway
        - --values=/etc/causeway-values/values.json
        - --authority
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: VALUES_HASH
          value: be60e106573c0d4c530ca55f86656b90acdb809e7a253f267d582264ce3fc9c3
        image: registry.example.com/causeway/clustermesh:v1
        name: setup
        resources:
          requests:
            cpu: 20m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/causeway-values
          name: values
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      restartPolicy: Never
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-setup
      tolerations:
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
      volumes:
      - configMap:
          name: causeway-setup
        name: values
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
spec:
  maxUnavailable: 1
  selector:
    matchExpressions:
    - key: causeway.io/etcd-hold
      operator: DoesNotExist
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-hold
  namespace: causeway-system
spec:
  maxUnavailable: 0
  selector:
    matchExpressions:
    - key: causeway.io/etcd-hold
      operator: Exists
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
---
apiVersion: v1
kind: ResourceQuota
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-priorities
  namespace: causeway-system
spec:
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
    - operator: In
      scopeName: PriorityClass
      values:
      - system-node-critical
      - system-cluster-critical
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-state
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-peering
  resources:
  - services
  verbs:
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - get
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - get
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - watch
  - create
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-authority
  resources:
  - secrets
  verbs:
  - watch
  - create
  - patch
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - get
  - watch
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resourceNames:
  - data-causeway-etcd-0
  - data-causeway-etcd-1
  - data-causeway-etcd-2
  - data-causeway-etcd-3
  - data-causeway-etcd-4
  resources:
  - persistentvolumeclaims
  verbs:
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-state
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-node-api
  - causeway-revoked-nodes
  resources:
  - configmaps
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api-client
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-node-api
  resources:
  - configmaps
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - create
- apiGroups:
  - ""
  resourceNames:
  - causeway-authority
  resources:
  - secrets
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup-release
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-install
  resources:
  - configmaps
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-agent
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - causeway-agent
  resources:
  - daemonsets
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - controllerrevisions
  verbs:
  - list
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - list
  - delete
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - patch
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - list
- apiGroups:
  - ""
  resourceNames:
  - data-causeway-etcd-0
  - data-causeway-etcd-1
  - data-causeway-etcd-2
  - data-causeway-etcd-3
  - data-causeway-etcd-4
  resources:
  - persistentvolumeclaims
  verbs:
  - patch
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-state
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-agent-state
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-controller
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-etcd
subjects:
- kind: ServiceAccount
  name: causeway-etcd
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-etcd-keeper
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-state
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-etcd-state
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-node-api
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api-client
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-node-api-client
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-setup
subjects:
- kind: ServiceAccount
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup-release
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-setup-release
subjects:
- kind: ServiceAccount
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
spec:
  clusterIP: None
  ports:
  - name: client
    port: 7961
    protocol: TCP
    targetPort: 7961
  - name: peer
    port: 7962
    protocol: TCP
    targetPort: 7962
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-peering
  namespace: causeway-system
spec:
  ports:
  - name: peering
    port: 7958
    protocol: TCP
    targetPort: 7958
  selector:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
---
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
spec:
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
  serviceName: causeway-etcd
  template:
    metadata:
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: store
                  app.kubernetes.io/name: causeway
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: store
                app.kubernetes.io/name: causeway
            topologyKey: kubernetes.io/hostname
      containers:
      - args:
        - kvstore
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/causeway-etcd/data
        - --cluster=east
        - --pki=/var/lib/causeway/pki
        - --listen-client=$(POD_IP):7961
        - --advertise-client=$(POD_NAME).causeway-etcd.causeway-system.svc:7961
        - --listen-peer=$(POD_IP):7962
        - --listen-health=127.0.0.1:7963
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-token=causeway
        - --resolve-pods-of=causeway-etcd.causeway-system
        - --node-credentials
        - --external-issuer
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: CAUSEWAY_ETCD_STATE
          value: causeway-etcd-state
        - name: MEMBERS
          valueFrom:
            configMapKeyRef:
              key: members
              name: causeway-etcd-state
        - name: STORAGE
          value: size=2Gi
        image: registry.example.com/causeway/clustermesh:v1
        livenessProbe:
          failureThreshold: 6
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: 7963
          periodSeconds: 10
          timeoutSeconds: 5
        name: etcd
        ports:
        - containerPort: 7961
          hostPort: 7961
          name: client
          protocol: TCP
        - containerPort: 7962
          hostPort: 7962
          name: peer
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            host: 127.0.0.1
            path: /readyz
            port: 7963
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 100m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          runAsUser: 0
          seLinuxOptions:
            type: spc_t
        startupProbe:
          failureThreshold: 120
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: 7963
          periodSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway-etcd
          name: data
        - mountPath: /var/lib/causeway/pki
          name: pki
        - mountPath: /var/lib/causeway/pki/ca.crt
          name: authority
          readOnly: true
          subPath: ca.crt
        - mountPath: /var/lib/causeway/pki/ca.key
          name: authority
          readOnly: true
          subPath: ca.key
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      serviceAccountName: causeway-etcd
      tolerations:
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
      volumes:
      - emptyDir:
          medium: Memory
        name: pki
      - name: authority
        secret:
          defaultMode: 256
          secretName: causeway-authority
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 2Gi
      volumeMode: Filesystem
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-network
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:causeway-system:causeway-agent'
    name: agents
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - UPDATE
      resources:
      - nodes/status
      scope: '*'
  validations:
  - expression: has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name'
      in request.userInfo.extra && request.userInfo.extra['authentication.kubernetes.io/node-name']
      == [object.metadata.name]
    message: a Causeway agent may change only its own Node
    reason: Forbidden
  - expression: variables.after.all(c, c in variables.before || c.type == 'NetworkUnavailable'
      && c.status == 'False')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: variables.before.all(c, c in variables.after || c.type == 'NetworkUnavailable')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: '[object.status, oldObject.status].all(s, s.all(k, k == ''conditions''
      || (k in object.status) == (k in oldObject.status) && (!(k in object.status)
      || object.status[k] == oldObject.status[k])))'
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: '[object.spec, oldObject.spec].all(s, s.all(k, false || (k in object.spec)
      == (k in oldObject.spec) && (!(k in object.spec) || object.spec[k] == oldObject.spec[k])))
      && [''labels'', ''annotations'', ''finalizers'', ''ownerReferences''].all(k,
      (k in object.metadata) == (k in oldObject.metadata) && (!(k in object.metadata)
      || object.metadata[k] == oldObject.metadata[k]))'
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  variables:
  - expression: 'has(oldObject.status.conditions) ? oldObject.status.conditions :
      []'
    name: before
  - expression: 'has(object.status.conditions) ? object.status.conditions : []'
    name: after
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-taint
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:causeway-system:causeway-agent'
    name: agents
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - UPDATE
      resources:
      - nodes
      scope: '*'
  validations:
  - expression: has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name'
      in request.userInfo.extra && request.userInfo.extra['authentication.kubernetes.io/node-name']
      == [object.metadata.name]
    message: a Causeway agent may change only its own Node
    reason: Forbidden
  - expression: variables.after.all(t, t in variables.before) && variables.before.all(t,
      t in variables.after || t.key in ["causeway.io/agent-not-ready","startup-taint.cluster-autoscaler.kubernetes.io/causeway","node.cilium.io/agent-not-ready"])
    message: a Causeway agent may remove only startup taints
    reason: Forbidden
  - expression: '[object.spec, oldObject.spec].all(s, s.all(k, k == ''taints'' ||
      (k in object.spec) == (k in oldObject.spec) && (!(k in object.spec) || object.spec[k]
      == oldObject.spec[k]))) && [''labels'', ''annotations'', ''finalizers'', ''ownerReferences''].all(k,
      (k in object.metadata) == (k in oldObject.metadata) && (!(k in object.metadata)
      || object.metadata[k] == oldObject.metadata[k]))'
    message: a Causeway agent may change only a Node's taints
    reason: Forbidden
  variables:
  - expression: 'has(oldObject.spec.taints) ? oldObject.spec.taints : []'
    name: before
  - expression: 'has(object.spec.taints) ? object.spec.taints : []'
    name: after
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:causeway-system:causeway-controller'
    name: controller
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      - UPDATE
      - DELETE
      resources:
      - persistentvolumes
      - pods
      - secrets
      scope: '*'
    - apiGroups:
      - apps
      apiVersions:
      - v1
      operations:
      - CREATE
      - UPDATE
      - DELETE
      resources:
      - statefulsets
      scope: '*'
  validations:
  - expression: request.resource.resource != 'persistentvolumes' || [object, oldObject].all(v,
      v == null || has(v.spec.claimRef) && v.spec.claimRef.namespace == 'causeway-system'
      && v.spec.claimRef.name.startsWith('data-causeway-etcd-')) && (oldObject !=
      null || has(object.spec.hostPath) && object.spec.hostPath.path.startsWith('/var/lib/causeway/etcd/'))
    message: Causeway's controller may only manage etcd's volumes
  - expression: request.resource.resource != 'statefulsets' || object.spec.template
      == oldObject.spec.template
    message: Causeway's controller may only scale etcd
  - expression: request.resource.resource != 'pods' || object == null || object.spec
      == oldObject.spec
    message: Causeway's controller may not change a pod's spec
  - expression: request.resource.resource != 'secrets' || request.name != 'causeway-authority'
      || oldObject == null && object.type == 'Opaque'
    message: Causeway's controller may only restore a deleted CA
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-reader
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: '!authorizer.group(''causeway.io'').resource(''agentqueries'').check(''delete'').allowed()'
    name: restricted-user
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - causeway.io
      apiVersions:
      - '*'
      operations:
      - CREATE
      - UPDATE
      resources:
      - agentqueries
      scope: '*'
  validations:
  - expression: variables.create || dyn(oldObject).metadata.?annotations[?'causeway.io/owner'].orValue('')
      == request.userInfo.username
    message: this connection belongs to another user
  - expression: variables.meta.name.matches('^reader-([1-5]?[0-9]|6[0-3])$') && variables.meta.?annotations[?'causeway.io/owner'].orValue('')
      == request.userInfo.username
    message: 'a reader''s AgentQuery must be named reader-0 to reader-63 and record
      its owner: update clustermesh to the cluster''s version'
  - expression: 'size(variables.spec.?data.orValue('''')) <= 65536 && variables.meta.all(k,
      k in [''name'', ''uid'', ''resourceVersion'', ''generation'', ''creationTimestamp'',
      ''labels'', ''annotations'', ''managedFields'']) && size(variables.meta.?annotations.orValue({}))
      <= 1 && size(variables.meta.?labels.orValue({})) == (variables.unanswered ?
      1 : 0)'
    message: a reader's AgentQuery may hold 64 KiB of data and no additional metadata
  - expression: 'size(variables.meta.?managedFields.orValue([])) <= 2 && variables.meta.?managedFields.orValue([]).all(m,
      m.apiVersion == ''causeway.io/v1'' && m.fieldsV1.all(a, a in [''f:metadata'',
      ''f:spec'', ''f:status''] && size(m.fieldsV1[a]) <= 8 && m.fieldsV1[a].all(b,
      b in [''f:labels'', ''f:annotations''] && a == ''f:metadata'' ? m.fieldsV1[a][b].all(c,
      c in [''.'', ''f:causeway.io/owner'', ''f:causeway.io/unanswered''] && size(m.fieldsV1[a][b][c])
      == 0) : size(b) <= 8 && size(m.fieldsV1[a][b]) == 0)))'
    message: a reader may not set managedFields
  - expression: 'variables.unanswered ? variables.spec.all(k, k in [''node'', ''key'',
      ''ended'']) : !variables.create && has(variables.agent.key)'
    message: an AgentQuery must be labeled causeway.io/unanswered and hold no data
      until an agent accepts it
  - expression: 'variables.create || !has(variables.old.ended) && (!variables.unanswered
      || has(variables.spec.ended)) && (variables.sent == 1 ? variables.agent.?got.orValue(0)
      == variables.old.?part.orValue(0) : variables.sent == 0 && (!has(variables.spec.data)
      || variables.spec.data == variables.old.data)) && variables.acked >= 0 && variables.spec.?got.orValue(0)
      <= variables.agent.?part.orValue(0) && variables.beats >= 0 && variables.spec.?beat.orValue(0)
      <= variables.agent.?beat.orValue(0) + 4 && (variables.sent + variables.acked
      + variables.beats > 0 || has(variables.spec.ended) || has(variables.old.data)
      && !has(variables.spec.data))'
    message: a reader may only write the next step of the connection
  variables:
  - expression: request.operation == 'CREATE'
    name: create
  - expression: dyn(object).metadata
    name: meta
  - expression: dyn(object).spec
    name: spec
  - expression: dyn(oldObject).spec
    name: old
  - expression: dyn(oldObject).?status.orValue({})
    name: agent
  - expression: variables.spec.?part.orValue(0) - variables.old.?part.orValue(0)
    name: sent
  - expression: variables.spec.?got.orValue(0) - variables.old.?got.orValue(0)
    name: acked
  - expression: variables.spec.?beat.orValue(0) - variables.old.?beat.orValue(0)
    name: beats
  - expression: '''causeway.io/unanswered'' in variables.meta.?labels.orValue({})'
    name: unanswered
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-network
spec:
  policyName: causeway-agent-network
  validationActions:
  - Deny
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-taint
spec:
  policyName: causeway-agent-taint
  validationActions:
  - Deny
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
spec:
  policyName: causeway-etcd-keeper
  validationActions:
  - Deny
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-reader
spec:
  policyName: causeway-reader
  validationActions:
  - Deny
