{{/*
One name for the peering API inside the cluster. Peers normally use the node IPs in their join
token, so it is only for users who expose the API by other means.
*/}}
{{- $ports := include "causeway.ports" . | fromYaml }}
apiVersion: v1
kind: Service
metadata:
  name: causeway-peering
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
spec:
  selector: {{- include "causeway.selector" "agent" | nindent 4 }}
  ports:
  - {name: peering, port: {{ $ports.peering }}, targetPort: {{ $ports.peering }}, protocol: TCP}
