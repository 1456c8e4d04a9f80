{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if or (.Values.gateway).enabled .Values.addressPool (or (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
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
{{- end }}
