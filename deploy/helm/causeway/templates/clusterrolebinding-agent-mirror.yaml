{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if not (or .Values.nodeCredentials (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-mirror
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-agent-mirror
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
