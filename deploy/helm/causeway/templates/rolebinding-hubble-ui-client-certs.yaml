{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (dig "hubble" "service" false .Values.AsMap) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-ui-client-certs
  namespace: {{ .Release.Namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: hubble-ui-client-certs
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
