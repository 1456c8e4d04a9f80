{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (or (and (.Values.workloadIdentity).enabled (hasPrefix "cert-manager:" (default "" (.Values.workloadIdentity).caIssuer))) (and (.Values.tlsInspection).enabled (hasPrefix "cert-manager:" (default "" (.Values.inspectionCA).issuer)))) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-cert-manager
  namespace: {{ .Release.Namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-cert-manager
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
