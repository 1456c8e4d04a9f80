- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - list
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - clusternetworkpolicies
  verbs:
  - list
- apiGroups:
  - cilium.io
  resources:
  - ciliumnetworkpolicies
  verbs:
  - list
- apiGroups:
  - cilium.io
  resources:
  - ciliumclusterwidenetworkpolicies
  verbs:
  - list
- apiGroups:
  - cilium.io
  resources:
  - ciliumcidrgroups
  verbs:
  - list
- apiGroups:
  - causeway.io
  resources:
  - peerings
  verbs:
  - list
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
- apiGroups:
  - projectcalico.org
  resources:
  - globalnetworkpolicies
  verbs:
  - list
- apiGroups:
  - projectcalico.org
  resources:
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - networking.k8s.aws
  resources:
  - clusternetworkpolicies
  verbs:
  - list
- apiGroups:
  - networking.k8s.aws
  resources:
  - applicationnetworkpolicies
  verbs:
  - list
- apiGroups:
  - networking.gke.io
  resources:
  - fqdnnetworkpolicies
  verbs:
  - list
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - adminnetworkpolicies
  verbs:
  - list
- apiGroups:
  - policy.networking.k8s.io
  resources:
  - baselineadminnetworkpolicies
  verbs:
  - list
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - globalnetworkpolicies.projectcalico.org
  - networkpolicies.projectcalico.org
  resources:
  - customresourcedefinitions
  verbs:
  - get
