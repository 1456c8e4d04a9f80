{{/* Lets etcd's members resolve each other, and read the list of members. */}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [pods]
  resourceNames: [causeway-etcd-0, causeway-etcd-1, causeway-etcd-2, causeway-etcd-3, causeway-etcd-4]
  verbs: [get]
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd-state], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-etcd" "to" "causeway-etcd" "component" "store") }}
