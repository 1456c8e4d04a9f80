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
  - gateway.networking.k8s.io
  resources:
  - backendtlspolicies
  - referencegrants
  verbs:
  - list
  - watch
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - backendtlspolicies/status
  verbs:
  - patch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  - serviceimports
  verbs:
  - list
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
  - causeway.io
  resources:
  - peerings
  - routepolicies
  verbs:
  - list
  - watch
- apiGroups:
  - causeway.io
  resources:
  - peerings/status
  - routepolicies/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - peerings.causeway.io
  - routepolicies.causeway.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backendtlspolicies.gateway.networking.k8s.io
  - referencegrants.gateway.networking.k8s.io
  - serviceexports.multicluster.x-k8s.io
  - serviceimports.multicluster.x-k8s.io
  - ciliumenvoyconfigs.cilium.io
  - ciliumclusterwideenvoyconfigs.cilium.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
- apiGroups:
  - ""
  resources:
  - secrets
  - configmaps
  verbs:
  - get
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
