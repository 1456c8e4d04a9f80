{{/* The permissions that the controller has in every installation. */}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-controller
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
{{ .Files.Get "generated/controller-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-controller" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
# It resolves etcd's members.
- apiGroups: [""]
  resources: [pods]
  resourceNames: [causeway-etcd-0, causeway-etcd-1, causeway-etcd-2, causeway-etcd-3, causeway-etcd-4]
  verbs: [get]
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd-state], verbs: [get]}
# Those that Peerings name. The namespace's most sensitive one is mounted anyway.
- {apiGroups: [""], resources: [secrets], verbs: [get]}
# The agents' pods, which the endpoints of transit and Gateways refer to.
- {apiGroups: [""], resources: [pods], verbs: [list, watch]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-controller" "to" "causeway-controller") }}
