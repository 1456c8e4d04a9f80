{{/*
Lets agents watch Cilium's settings and Envoy configurations. Every chained cluster has this,
because Cilium may arrive later, and in any namespace.
*/}}
{{- if eq .Values.mode "chained" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-agent-cilium
  labels: {{- include "causeway.labels" "cilium" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [cilium-config, causeway-handover], verbs: [list, watch]}
- {apiGroups: [cilium.io], resources: [ciliumnodeconfigs], verbs: [list, watch]}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [ciliumnodeconfigs.cilium.io]
  verbs: [watch]
{{ .Files.Get "generated/envoy-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-agent-cilium" "to" "causeway-agent" "component" "cilium") }}
---
# It has no data, so that upgrades keep what "clustermesh migrate mesh" has written.
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-handover
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "cilium" | nindent 4 }}
{{- end }}
