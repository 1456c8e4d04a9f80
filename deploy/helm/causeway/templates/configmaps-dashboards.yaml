{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.dashboards).enabled }}
{{- $labels := dict "app.kubernetes.io/name" "causeway" "app.kubernetes.io/part-of" "causeway" }}
{{- range $name, $value := get .Values.dashboards "labels" | default dict }}{{ $_ := set $labels $name (toString $value) }}{{ end }}
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ base $path | trimSuffix ".json" }}-dashboard
  namespace: {{ get $.Values.dashboards "namespace" | default $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
  annotations: {{ get $.Values.dashboards "annotations" | default dict | toJson }}
data:
  {{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
{{- end }}
{{- end }}
