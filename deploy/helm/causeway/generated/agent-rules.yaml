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
  - watch
- apiGroups:
  - crd.projectcalico.org
  resources:
  - networkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - vpcresources.k8s.aws
  resources:
  - securitygrouppolicies
  verbs:
  - list
  - watch
- apiGroups:
  - crd.antrea.io
  resources:
  - clusternetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - crd.antrea.io
  resources:
  - networkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - projectcalico.org
  resources:
  - globalnetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - projectcalico.org
  resources:
  - networkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - networking.k8s.aws
  resources:
  - clusternetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - networking.k8s.aws
  resources:
  - applicationnetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - networking.gke.io
  resources:
  - fqdnnetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - adminnetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - baselineadminnetworkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - globalnetworkpolicies.crd.projectcalico.org
  - networkpolicies.crd.projectcalico.org
  - securitygrouppolicies.vpcresources.k8s.aws
  - clusternetworkpolicies.crd.antrea.io
  - networkpolicies.crd.antrea.io
  - globalnetworkpolicies.projectcalico.org
  - networkpolicies.projectcalico.org
  - clusternetworkpolicies.networking.k8s.aws
  - applicationnetworkpolicies.networking.k8s.aws
  - fqdnnetworkpolicies.networking.gke.io
  - adminnetworkpolicies.policy.networking.k8s.io
  - baselineadminnetworkpolicies.policy.networking.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - watch
