{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
