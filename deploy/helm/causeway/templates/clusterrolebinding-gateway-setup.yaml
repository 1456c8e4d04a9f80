{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.gateway).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "1"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-gateway-setup
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-gateway-setup
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
