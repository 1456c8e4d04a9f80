{{/*
The agents' permissions. They have no Secrets, and no way to run a pod: either would give them
the CA key.
*/}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-agent-state
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services], resourceNames: [causeway-peering], verbs: [patch]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-agent-state" "to" "causeway-agent") }}
---
# For mirrored EndpointSlices, derived Services and ServiceImports. It is bound only without the
# node API; see controller/node-api.yaml.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-agent-mirror
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services], verbs: [create, patch, delete]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create, patch, delete]}
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceimports], verbs: [create, patch, delete]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-agent
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-agent
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
rules:
{{ .Files.Get "generated/agent-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-agent" "to" "causeway-agent" "component" "agent") }}
