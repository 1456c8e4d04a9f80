{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-state
  namespace: {{ .Release.Namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-agent-state
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: {{ .Release.Namespace | quote }}
