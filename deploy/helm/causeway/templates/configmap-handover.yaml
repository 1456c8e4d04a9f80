{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if eq .Values.mode "chained" }}
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-handover
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
