{{/* The driver of the SVID volume, which the agents serve. */}}
{{- if include "causeway.csiDriver" . }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ include "causeway.csiDriver" . | quote }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
spec:
  attachRequired: false
  fsGroupPolicy: None
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral]
{{- end }}
