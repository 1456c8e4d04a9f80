{{/*
ConfigMaps for Grafana's sidecar. The files are included as data, so Helm leaves their legends
alone.
*/}}
{{- if (.Values.dashboards).enabled }}
{{- $dashboards := .Values.dashboards }}
{{- $labels := include "causeway.merge" (list (include "causeway.labels" "" | fromYaml) $dashboards.labels) }}
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ base $path | trimSuffix ".json" }}-dashboard
  namespace: {{ $dashboards.namespace | default $.Release.Namespace | quote }}
  labels: {{- nindent 4 $labels }}
  annotations: {{ $dashboards.annotations | default dict | toJson }}
data:
  {{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
{{- end }}
{{- end }}
