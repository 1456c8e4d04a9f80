- apiGroups:
  - cilium.io
  resources:
  - ciliumenvoyconfigs
  - ciliumclusterwideenvoyconfigs
  verbs:
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - ciliumenvoyconfigs.cilium.io
  - ciliumclusterwideenvoyconfigs.cilium.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
