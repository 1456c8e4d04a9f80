{{/*
Lets the controller ask cert-manager for intermediate CAs, but not approve its own requests.
*/}}
{{- if include "causeway.issuers" . | contains "cert-manager" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-cert-manager
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
# RBAC cannot restrict "create" to names.
- {apiGroups: [cert-manager.io], resources: [certificaterequests], verbs: [create]}
- apiGroups: [cert-manager.io]
  resources: [certificaterequests]
  resourceNames: [causeway-workload-ca, causeway-inspection-root]
  verbs: [get, delete]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-cert-manager" "to" "causeway-controller") }}
{{- end }}
