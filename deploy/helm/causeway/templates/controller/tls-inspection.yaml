{{/* The root CA for TLS inspection, and the controller's access to what policies refer to. */}}
{{- if (.Values.tlsInspection).enabled }}
# The controller owns the data. The Secret is here because RBAC cannot restrict "create" to one
# name.
apiVersion: v1
kind: Secret
metadata:
  name: causeway-inspection-root
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-tls-inspection
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
# These find the policies that select a pod on a node.
- {apiGroups: [cilium.io], resources: [ciliumnetworkpolicies, ciliumclusterwidenetworkpolicies], verbs: [list, watch]}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [ciliumnetworkpolicies.cilium.io, ciliumclusterwidenetworkpolicies.cilium.io]
  verbs: [watch]
- {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
- {apiGroups: [""], resources: [pods], verbs: [list]}
# The objects that those policies refer to.
- {apiGroups: [""], resources: [secrets], verbs: [get]}
- {apiGroups: [gateway.networking.k8s.io], resources: [referencegrants], verbs: [list]}
# The bundle, by server-side apply.
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-inspection-ca], verbs: [create, patch]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-tls-inspection" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-tls-inspection
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [causeway-inspection-root], verbs: [patch]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-tls-inspection" "to" "causeway-controller") }}
{{- end }}
