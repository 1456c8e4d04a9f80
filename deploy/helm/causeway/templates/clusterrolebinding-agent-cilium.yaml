{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if eq .Values.mode "chained" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-cilium
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent-cilium
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
