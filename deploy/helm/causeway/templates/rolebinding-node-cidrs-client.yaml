{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if dig "nodeCIDRs" "allocate" false .Values.AsMap }}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-cidrs-client
  namespace: {{ .Release.Namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-node-cidrs-client
subjects:
- kind: ServiceAccount
  name: causeway-agent
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
