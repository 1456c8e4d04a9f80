{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.transit).service }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: transit
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-transit
  namespace: {{ .Release.Namespace | quote }}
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
{{- end }}
