{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.tlsInspection).enabled }}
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
{{- end }}
