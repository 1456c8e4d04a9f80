{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).dnsDomain }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-svid-dns-names
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-svid-dns-names
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
