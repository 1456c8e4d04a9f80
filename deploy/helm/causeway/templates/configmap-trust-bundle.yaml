{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.workloadIdentity).enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-trust-bundle
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
