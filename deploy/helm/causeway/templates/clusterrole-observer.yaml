{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (.Values.ui).enabled (.Values.ui).observers }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-observer
rules:
- apiGroups:
  - ""
  resourceNames:
  - https:causeway-ui:flows
  resources:
  - services/proxy
  verbs:
  - get
  - create
- apiGroups:
  - certificates.k8s.io
  resources:
  - certificatesigningrequests
  verbs:
  - create
{{- end }}
