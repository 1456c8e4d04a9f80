{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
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
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
