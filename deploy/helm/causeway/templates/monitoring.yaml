{{/* Objects for the Prometheus Operator. */}}
{{- $labels := include "causeway.merge" (list (include "causeway.labels" "" | fromYaml) .Values.metrics.labels) }}
{{- if .Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: causeway-agent
  namespace: {{ quote .Release.Namespace }}
  labels: {{- nindent 4 $labels }}
spec:
  selector:
    matchLabels: {{- include "causeway.selector" "agent" | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
{{- if .Values.metrics.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: causeway
  namespace: {{ quote .Release.Namespace }}
  labels: {{- nindent 4 $labels }}
spec: {{- .Files.Get "generated/alerts.yaml" | trim | nindent 2 }}
{{- end }}
