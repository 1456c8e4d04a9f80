{{/*
The API through which agents call the controller. With it, the controller also writes the
objects that mirror other clusters. Without it, agents do.
*/}}
{{- if include "causeway.hasNodeAPI" . }}
# Agents verify the controller by this ConfigMap. The controller owns its data, and that of the
# next.
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-node-api
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-revoked-nodes
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-node-api
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services], verbs: [create, patch, delete, get]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, patch, delete, get]}
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceimports], verbs: [create, patch, delete, get]}
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterrolebindings]
  resourceNames: [causeway-agent-upgrade]
  verbs: [get, delete]
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
# The node of an agent, and of the pods that it asks about.
- {apiGroups: [""], resources: [pods], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-node-api" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-node-api
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [causeway-node-api, causeway-revoked-nodes]
  verbs: [get, patch]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-node-api" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-node-api-client
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-node-api], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-node-api-client" "to" "causeway-agent") }}
{{- else }}
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-agent-mirror" "to" "causeway-agent") }}
{{- end }}
