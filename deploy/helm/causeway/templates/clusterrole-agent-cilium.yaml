{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if eq .Values.mode "chained" }}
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
{{- end }}
