apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-agent
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
data:
  agent.yaml: |
    {{- include "causeway.agentConfig" . | nindent 4 }}
