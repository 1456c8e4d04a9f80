---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: csi.spiffe.io
spec:
  attachRequired: false
  fsGroupPolicy: None
  podInfoOnMount: true
  volumeLifecycleModes:
  - Ephemeral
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
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-cilium
rules:
- apiGroups:
  - ""
  resourceNames:
  - cilium-config
  - causeway-handover
  resources:
  - configmaps
  verbs:
  - list
  - watch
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
  name: causeway-controller-gateway
rules:
- apiGroups:
  - ""
  resources:
  - secrets
  - configmaps
  - namespaces
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - create
  - patch
  - delete
- apiGroups:
  - networking.k8s.io
  resources:
  - ingresses
  - ingressclasses
  verbs:
  - list
  - watch
- apiGroups:
  - networking.k8s.io
  resources:
  - ingresses/status
  verbs:
  - patch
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
  - watch
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - udproutes/status
  - backendtlspolicies/status
  verbs:
  - patch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - list
  - watch
- apiGroups:
  - causeway.io
  resources:
  - routepolicies
  verbs:
  - list
  - watch
- apiGroups:
  - causeway.io
  resources:
  - routepolicies/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - routepolicies.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - gatewayclasses.gateway.networking.k8s.io
  - gateways.gateway.networking.k8s.io
  - listenersets.gateway.networking.k8s.io
  - httproutes.gateway.networking.k8s.io
  - grpcroutes.gateway.networking.k8s.io
  - tlsroutes.gateway.networking.k8s.io
  - tcproutes.gateway.networking.k8s.io
  - udproutes.gateway.networking.k8s.io
  - backendtlspolicies.gateway.networking.k8s.io
  - referencegrants.gateway.networking.k8s.io
  - serviceimports.multicluster.x-k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - cilium.io
  resources:
  - ciliumenvoyconfigs
  - ciliumclusterwideenvoyconfigs
  verbs:
  - list
  - watch
- apiGroups:
  - cilium.io
  resources:
  - ciliumenvoyconfigs/status
  - ciliumclusterwideenvoyconfigs/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - ciliumenvoyconfigs.cilium.io
  - ciliumclusterwideenvoyconfigs.cilium.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - gatewayclasses.gateway.networking.k8s.io
  - gateways.gateway.networking.k8s.io
  - listenersets.gateway.networking.k8s.io
  - httproutes.gateway.networking.k8s.io
  - grpcroutes.gateway.networking.k8s.io
  - tlsroutes.gateway.networking.k8s.io
  - tcproutes.gateway.networking.k8s.io
  - udproutes.gateway.networking.k8s.io
  - backendtlspolicies.gateway.networking.k8s.io
  - referencegrants.gateway.networking.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
rules:
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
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
  - apiextensions.k8s.io
  resourceNames:
  - serviceimports.multicluster.x-k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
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
  name: causeway-setup-gateway
rules:
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - gatewayclasses.gateway.networking.k8s.io
  - gateways.gateway.networking.k8s.io
  - listenersets.gateway.networking.k8s.io
  - httproutes.gateway.networking.k8s.io
  - grpcroutes.gateway.networking.k8s.io
  - tlsroutes.gateway.networking.k8s.io
  - tcproutes.gateway.networking.k8s.io
  - udproutes.gateway.networking.k8s.io
  - backendtlspolicies.gateway.networking.k8s.io
  - referencegrants.gateway.networking.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - list
  - watch
  - create
  - patch
- apiGroups:
  - gateway.networking.k8s.io
  resourceNames:
  - causeway
  resources:
  - gatewayclasses
  verbs:
  - create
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
  name: causeway-setup-plugins
rules:
- apiGroups:
  - ""
  resourceNames:
  - antrea-config
  - canal-config
  - kube-flannel-cfg
  - rke2-canal-config
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - crd.projectcalico.org
  resources:
  - globalnetworkpolicies
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - acn.azure.com
  resources:
  - nodenetworkconfigs
  verbs:
  - list
- apiGroups:
  - vpcresources.k8s.aws
  resources:
  - securitygrouppolicies
  verbs:
  - list
- apiGroups:
  - cilium.io
  resources:
  - ciliumnodeconfigs
  verbs:
  - list
- apiGroups:
  - ""
  resourceNames:
  - clustermesh-apiserver
  resources:
  - services
  verbs:
  - get
- apiGroups:
  - ""
  resourceNames:
  - cilium-clustermesh
  resources:
  - secrets
  verbs:
  - get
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
  name: causeway-setup-tls-inspection
rules:
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - referencegrants.gateway.networking.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-tls-inspection
rules:
- apiGroups:
  - cilium.io
  resources:
  - ciliumnetworkpolicies
  - ciliumclusterwidenetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - ciliumnetworkpolicies.cilium.io
  - ciliumclusterwidenetworkpolicies.cilium.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - referencegrants
  verbs:
  - list
- apiGroups:
  - ""
  resourceNames:
  - causeway-inspection-ca
  resources:
  - configmaps
  verbs:
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
rules:
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - authorization.k8s.io
  resources:
  - subjectaccessreviews
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - list
- apiGroups:
  - certificates.k8s.io
  resources:
  - certificatesigningrequests
  verbs:
  - get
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
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-cilium
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent-cilium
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
  name: causeway-controller-gateway
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-controller-gateway
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-dns
subjects:
- kind: ServiceAccount
  name: causeway-dns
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
  name: causeway-setup-gateway
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-setup-gateway
subjects:
- kind: ServiceAccount
  name: causeway-setup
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
  name: causeway-setup-plugins
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-setup-plugins
subjects:
- kind: ServiceAccount
  name: causeway-setup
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
  name: causeway-setup-tls-inspection
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-setup-tls-inspection
subjects:
- kind: ServiceAccount
  name: causeway-setup
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-tls-inspection
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-tls-inspection
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-ui
subjects:
- kind: ServiceAccount
  name: causeway-ui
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
      chained: true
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
    transit:
      expose: true
    metrics:
      listen: ":7964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
    hubble: {"listen":"0.0.0.0:7959"}
    ui: {listen: "0.0.0.0:7969"}
    globalDNS: {"listen":":7953","zones":["global.example.com"]}
    logLevel: "info"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
    nodeAPI:
      namespace: "causeway-system"
      tokenFile: /var/run/secrets/causeway.io/token
    nodeCredentials:
      enabled: true
    workloadIdentity:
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
  spec.json: '{"members":0,"nodes":[],"onNodes":false,"token":"causeway","clientPort":7961,"peerPort":7962}'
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
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-handover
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
  values.json: '{"accessLog":false,"acknowledge":[],"addressPool":["192.0.2.64/28"],"agent":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"tolerations":[],"updateStrategy":{}},"aliasPodIPs":false,"aliases":[],"apiServer":{"host":"192.0.2.1","port":"6443"},"authority":{"generate":true},"bigTCP":"","clusterID":0,"clusterLabels":{},"clusterName":"east","clustersetDNS":{"clusterIP":"","enabled":true},"cni":{"binDir":"","confDir":""},"controller":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","replicas":2,"resources":{},"tolerations":[]},"createNamespace":false,"dashboards":{"annotations":{},"enabled":false,"labels":{"grafana_dashboard":"1"},"namespace":""},"encryption":"","etcd":{"members":0,"nodeSelector":{},"nodes":[],"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"storageClass":"","storageSize":"2Gi","token":"","tolerations":[]},"exclusivePodCIDRs":false,"externalBackendCIDRs":[],"flows":{},"gateway":{"addresses":"loadbalancer","enabled":true,"ingressMode":"shared"},"globalDNS":{"acmeDomain":"","addresses":[],"annotations":{},"mode":"","nameServerPeers":[],"port":0,"probe":false,"rateLimit":0,"resolvers":[],"skipDelegationCheck":false,"ttl":"","zones":["global.example.com"]},"hubble":{"service":true},"image":"registry.example.com/causeway/clustermesh:v1","imagePullSecrets":[],"inspectionCA":{"issuer":"","secret":""},"limits":{},"loadBalancer":{},"logLevel":"info","masquerade":{},"masqueradePeers":true,"metrics":{"labels":{},"podMonitor":true,"port":7964,"rules":true},"mode":"chained","mtu":0,"nodeCIDRs":{},"nodeCredentials":true,"podCIDRs":["10.244.0.0/16"],"policy":{},"ports":{},"routeByAddress":"","routing":"","serviceCIDRs":["10.96.0.0/12"],"setup":{"check":true,"skipVirtualNodes":false},"standby":false,"tlsInspection":{"enabled":true},"tracing":{},"transit":{"addresses":[],"annotations":{},"hub":false,"noProxy":"","proxy":"","proxyCASecret":"","proxySecret":"","service":"LoadBalancer","servicePort":0,"tcpOnly":false},"ui":{"agentPort":0,"allowCIDRs":[],"allowGateways":false,"allowNamespaces":[],"basePath":"","enabled":true,"groupPrefix":"","groupsHeader":"","observers":[],"trustedProxies":[],"userHeader":"","userPrefix":""},"vxlanPort":0,"workloadIdentity":{"bundleEndpointPort":0,"bundleEndpointSecret":"","caIssuer":"","caSecret":"","csiDriver":"","dnsDomain":"","enabled":true,"granularity":"","jwt":{"issuer":"","port":0,"ttl":""},"kubeletDir":"","trustDomain":"","ttl":""}}'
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
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-trust-bundle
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
        causeway.io/config: 53c88b457b91e4af995a8c71c2639dc58dbf5cad6b0b6b3fad0f994f0beae831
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
        - mountPath: /var/lib/kubelet/pods
          mountPropagation: Bidirectional
          name: kubelet-pods
        - mountPath: /var/lib/kubelet/plugins_registry
          name: kubelet-plugins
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
        - --mode=chained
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
          path: /var/lib/kubelet/pods
          type: DirectoryOrCreate
        name: kubelet-pods
      - hostPath:
          path: /var/lib/kubelet/plugins_registry
          type: DirectoryOrCreate
        name: kubelet-plugins
      - hostPath:
          path: /opt/cni/bin
          type: Directory
        name: cni-bin
      - hostPath:
          path: /etc/cni/net.d
          type: Directory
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
        - --chained=true
        - --gateway
        - --gateway-addresses=loadbalancer
        - --ingress-mode=shared
        - --address-pool=192.0.2.64/28
        - --node-api-address=$(NODE_API_IP)
        - --node-credentials
        - --tls-inspection
        - --ui-secret=causeway-ui-tls
        - --hubble-secret=hubble-ui-client-certs
        - --global-dns-zone=global.example.com
        - --trust-domain=east.causeway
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
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
  namespace: causeway-system
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: dns
      app.kubernetes.io/name: causeway
  strategy:
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: dns
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      containers:
      - args:
        - dns
        - --listen=:1053
        command:
        - /clustermesh
        image: registry.example.com/causeway/clustermesh:v1
        name: dns
        ports:
        - containerPort: 1053
          name: dns
          protocol: UDP
        - containerPort: 1053
          name: dns-tcp
          protocol: TCP
        readinessProbe:
          periodSeconds: 5
          tcpSocket:
            port: 1053
          timeoutSeconds: 5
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
      dnsPolicy: ClusterFirst
      enableServiceLinks: false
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
      serviceAccountName: causeway-dns
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: dns
            app.kubernetes.io/name: causeway
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: causeway-system
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: ui
      app.kubernetes.io/name: causeway
  strategy:
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: ui
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      containers:
      - args:
        - shared-ui
        - --cluster=east
        - --listen=:8080
        - --flows-listen=:8443
        - --agents=$(NODE_IP),causeway-ui-agents.causeway-system.svc
        - --agent-port=7969
        - --certs=/etc/causeway-ui
        command:
        - /clustermesh
        env:
        - name: NODE_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        image: registry.example.com/causeway/clustermesh:v1
        name: ui
        ports:
        - containerPort: 8080
          name: http
          protocol: TCP
        - containerPort: 8443
          name: flows
          protocol: TCP
        readinessProbe:
          periodSeconds: 10
          tcpSocket:
            port: 8080
          timeoutSeconds: 5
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
        - mountPath: /etc/causeway-ui
          name: certs
          readOnly: true
      dnsPolicy: ClusterFirst
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-ui
      volumes:
      - name: certs
        secret:
          defaultMode: 288
          items:
          - key: ca.crt
            path: ca.crt
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          secretName: causeway-ui-tls
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway
spec:
  controller: causeway.io/ingress-controller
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
  name: causeway-setup-d889aab6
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
        - --gateway
        - --tls-inspection
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: VALUES_HASH
          value: 3e2f5991c9a4f2163ba7203c086d302ce64ae18f701bfacab556cd4f358dfa83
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
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: causeway-system
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/component: ui
      app.kubernetes.io/name: causeway
  policyTypes:
  - Ingress
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
  namespace: causeway-system
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: dns
      app.kubernetes.io/name: causeway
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
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
spec:
  podMetricsEndpoints:
  - port: metrics
  selector:
    matchLabels:
      app.kubernetes.io/component: agent
      app.kubernetes.io/name: causeway
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway
  namespace: causeway-system
spec:
  groups:
  - name: causeway
    rules:
    - alert: CausewayProblems
      annotations:
        action: Run clustermesh status on that node
        summary: '{{ $labels.instance }} has {{ $value }} problems'
      expr: causeway_problems > 0
      for: 5m
      labels:
        severity: warning
    - alert: CausewayPeerNotConnected
      annotations:
        action: Run clustermesh troubleshoot {{ $labels.cluster }}
        summary: No connectivity between {{ $labels.instance }} and cluster {{ $labels.cluster
          }}
      expr: causeway_peer_connected == 0
      for: 2m
      labels:
        severity: critical
    - alert: CausewayNodesUnreachable
      annotations:
        action: Run clustermesh status on that node, which names them and the cause
        summary: '{{ $labels.instance }} cannot reach {{ $value }} live nodes of cluster
          {{ $labels.cluster }}'
      expr: causeway_unreachable_nodes > 0
      for: 2m
      labels:
        severity: warning
    - alert: CausewayPacketsLost
      annotations:
        action: Check the network between the two clusters
        summary: '{{ $value | humanizePercentage }} packet loss between {{ $labels.instance
          }} and cluster {{ $labels.cluster }} ({{ $labels.direction }})'
      expr: causeway_peer_lost_ratio > 0.02
      for: 5m
      labels:
        severity: warning
    - alert: CausewayServiceWithoutBackends
      annotations:
        action: Run kubectl describe service and kubectl get pods in each cluster
        summary: Global Service {{ $labels.service }} has no backends in any cluster
      expr: sum by (service) (causeway_service_backends) == 0
      for: 1m
      labels:
        severity: critical
    - alert: CausewayServiceFailedOver
      annotations:
        action: Run clustermesh events {{ $labels.service }} for the cause
        summary: Service {{ $labels.service }} has failed over from {{ $labels.lost_cluster
          }} for its clients in {{ $labels.client_cluster }}
      expr: max by (service, client_cluster, lost_cluster) (causeway_service_failed_over)
        == 1
      for: 1m
      labels:
        severity: warning
    - alert: CausewayServiceFailing
      annotations:
        action: Run clustermesh troubleshoot service/{{ $labels.service }}
        summary: '{{ $value | humanizePercentage }} of the connections and requests
          to Service {{ $labels.service }} fail'
      expr: sum by (service) (increase(causeway_service_results_total{result!="ok"}[5m]))
        / sum by (service) (increase(causeway_service_results_total[5m])) >= 0.05
        and sum by (service) (increase(causeway_service_results_total{result!="ok"}[5m]))
        >= 3
      for: 5m
      labels:
        severity: warning
    - alert: CausewayRouteFailing
      annotations:
        action: Run clustermesh observe --route {{ $labels.route }} --failure any
        summary: '{{ $value | humanizePercentage }} of the requests of {{ $labels.route
          }} at {{ $labels.gateway }} fail'
      expr: sum by (gateway, route) (increase(causeway_gateway_failures_total{route!=""}[5m]))
        / sum by (gateway, route) (increase(causeway_gateway_requests_total[5m]))
        >= 0.05 and sum by (gateway, route) (increase(causeway_gateway_failures_total[5m]))
        >= 3
      for: 5m
      labels:
        severity: warning
    - alert: CausewayStoreMemberAway
      annotations:
        action: Restart them before etcd loses quorum
        summary: '{{ $value }} etcd members are unreachable from {{ $labels.instance
          }}'
      expr: causeway_store_members{state="silent"} > 0
      for: 5m
      labels:
        severity: warning
    - alert: CausewayStoreFull
      annotations:
        action: Delete unused Services and policies, or give etcd a larger volume.
          Existing entries keep working
        summary: etcd of {{ $labels.instance }} uses {{ $value | humanizePercentage
          }} of its quota, and rejects writes when it is full
      expr: causeway_store_quota_used_ratio > 0.8
      for: 2m
      labels:
        severity: critical
    - alert: CausewayStoreAway
      annotations:
        action: Restart etcd or check the network path. Until then, agents use its
          last known state
        summary: etcd of cluster {{ $labels.cluster }} is unreachable from {{ $labels.instance
          }}
      expr: causeway_store_connected == 0
      for: 2m
      labels:
        severity: critical
    - alert: CausewayCertificateEnds
      annotations:
        action: Run clustermesh certs to see why renewal failed
        summary: Certificate {{ $labels.certificate }} of {{ $labels.instance }} expires
          in {{ $value | humanizeDuration }}
      expr: causeway_certificate_expiry_timestamp_seconds{certificate!="peering"}
        - time() < 7 * 24 * 3600 or causeway_certificate_expiry_timestamp_seconds{certificate="peering"}
        - time() < 4 * 3600
      for: 1h
      labels:
        severity: warning
    - alert: CausewayWorkloadCANotRenewed
      annotations:
        action: Run clustermesh status for the upstream's error, and the time at which
          issuance stops
        summary: The upstream CA is not renewing the CA that signs SVIDs for {{ $value
          }} nodes
      expr: count(causeway_workload_ca_renewal_failing == 1) > 0
      for: 10m
      labels:
        severity: warning
    - alert: CausewayDNSDelegation
      annotations:
        action: Run clustermesh global-dns check for the findings
        summary: The delegation of {{ $value }} global DNS zones is {{ $labels.delegation
          }}
      expr: max by (delegation) (causeway_global_dns_zones{delegation=~"broken|impaired"})
        > 0
      for: 15m
      labels:
        severity: warning
    - alert: CausewayNodeNotAlive
      annotations:
        action: Run clustermesh members to find them
        summary: '{{ $value }} nodes or agents in cluster {{ $labels.cluster }} are
          down'
      expr: max by (cluster) (causeway_nodes{state=~"suspect|dead|agent-down"}) >
        0
      for: 10m
      labels:
        severity: warning
    - alert: CausewayMapFull
      annotations:
        action: Run clustermesh status on that node, which names the limit to raise
        summary: BPF map {{ $labels.map }} of {{ $labels.instance }} is full, so {{
          $value }} entries are not applied
      expr: causeway_map_waiting_entries > 0
      for: 1m
      labels:
        severity: critical
    - alert: CausewayMapFilling
      annotations:
        action: Run clustermesh upgrade with a higher --max-{{ $labels.map }}
        summary: BPF map {{ $labels.map }} of {{ $labels.instance }} is {{ $value
          | humanizePercentage }} full
      expr: causeway_map_entries / causeway_map_capacity > 0.9
      for: 10m
      labels:
        severity: warning
    - alert: CausewayResourceExhausted
      annotations:
        action: Run clustermesh status on that node, which names the heaviest pod.
          Later, see the agent's log
        summary: '{{ $labels.instance }} ran out of {{ $labels.resource }}, or a client
          used up its share'
      expr: increase(causeway_resource_lost_total[5m]) > 0 and causeway_resource_best_effort
        == 0
      for: 15s
      labels:
        severity: critical
    - alert: CausewayResourceFilling
      annotations:
        action: Run clustermesh status on that node, which names the heaviest pod
        summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of
          its {{ $labels.resource }}'
      expr: causeway_resource_used / causeway_resource_capacity > 0.9 and causeway_resource_best_effort
        == 0
      for: 5m
      labels:
        severity: warning
    - alert: CausewayCompanionRestarting
      annotations:
        action: Run clustermesh status on that node, which has the last failure
        summary: The {{ $labels.companion }} process of {{ $labels.instance }} keeps
          restarting
      expr: increase(causeway_companion_restarts_total[10m]) > 2.5
      for: 15s
      labels:
        severity: warning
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
  name: causeway-global-dns
  namespace: causeway-system
rules:
- apiGroups:
  - discovery.k8s.io
  resourceNames:
  - causeway-global-dns-ipv4
  - causeway-global-dns-ipv6
  resources:
  - endpointslices
  verbs:
  - create
  - patch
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
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-tls-inspection
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-inspection-root
  resources:
  - secrets
  verbs:
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: transit
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-transit
  namespace: causeway-system
rules:
- apiGroups:
  - discovery.k8s.io
  resourceNames:
  - causeway-transit
  resources:
  - endpointslices
  verbs:
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-trust-bundle
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-trust-bundle
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-federation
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
  name: causeway-ui-tls
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-ui-tls
  resources:
  - secrets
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
  name: causeway-workload-ca
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-workload-ca
  resources:
  - secrets
  verbs:
  - get
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-workload-ca
  resources:
  - secrets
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
  name: hubble-ui-client-certs
  namespace: causeway-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - hubble-ui-client-certs
  resources:
  - secrets
  verbs:
  - get
  - patch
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
  name: causeway-global-dns
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-global-dns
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
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-tls-inspection
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-tls-inspection
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: transit
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-transit
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-transit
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
  name: causeway-trust-bundle
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-trust-bundle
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
  name: causeway-ui-tls
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-ui-tls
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
  name: causeway-workload-ca
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-workload-ca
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
  name: hubble-ui-client-certs
  namespace: causeway-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: hubble-ui-client-certs
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: causeway-system
---
apiVersion: v1
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-inspection-root
  namespace: causeway-system
---
apiVersion: v1
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui-tls
  namespace: causeway-system
---
apiVersion: v1
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-workload-ca
  namespace: causeway-system
---
apiVersion: v1
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-ui-client-certs
  namespace: causeway-system
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
  namespace: causeway-system
spec:
  ports:
  - name: dns
    port: 53
    protocol: UDP
    targetPort: dns
  - name: dns-tcp
    port: 53
    protocol: TCP
    targetPort: dns-tcp
  selector:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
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
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener: "true"
  labels:
    app.kubernetes.io/component: global-dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-global-dns
  namespace: causeway-system
spec:
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: dns-tcp
    port: 53
    protocol: TCP
    targetPort: 7953
  - name: dns
    port: 53
    protocol: UDP
    targetPort: 7953
  type: LoadBalancer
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
kind: Service
metadata:
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener: "true"
  labels:
    app.kubernetes.io/component: transit
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-transit
  namespace: causeway-system
spec:
  externalTrafficPolicy: Local
  ports:
  - name: tcp
    port: 7970
    protocol: TCP
    targetPort: 7970
  - name: udp
    port: 7970
    protocol: UDP
    targetPort: 7970
  type: LoadBalancer
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: causeway-system
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: http
    port: 80
    protocol: TCP
    targetPort: 8080
  - name: flows
    port: 8443
    protocol: TCP
    targetPort: 8443
  selector:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui-agents
  namespace: causeway-system
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: api
    port: 7969
    protocol: TCP
    targetPort: 7969
  selector:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
  sessionAffinity: ClientIP
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-relay
  namespace: causeway-system
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: grpc
    port: 443
    protocol: TCP
    targetPort: 7959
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
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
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
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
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
