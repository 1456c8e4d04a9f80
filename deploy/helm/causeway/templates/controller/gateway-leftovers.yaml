{{/*
The CLI deletes the generated Services when the gateway is disabled. A chart cannot know that it
was enabled, so the controller does that.
*/}}
{{- if not (.Values.gateway).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-controller-leftovers
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services], verbs: [delete]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-controller-leftovers" "to" "causeway-controller") }}
{{- end }}
