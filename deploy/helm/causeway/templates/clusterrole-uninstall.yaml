{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-uninstall
rules:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - list
  - patch
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - apps
  resourceNames:
  - causeway-agent
  resources:
  - daemonsets
  verbs:
  - list
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - list
  - delete
- apiGroups:
  - ""
  resources:
  - services/status
  verbs:
  - update
- apiGroups:
  - gateway.networking.k8s.io
  resourceNames:
  - causeway
  resources:
  - gatewayclasses
  verbs:
  - get
  - list
  - watch
  - delete
- apiGroups:
  - causeway.io
  resources:
  - peerings
  verbs:
  - list
- apiGroups:
  - causeway.io
  resources:
  - peerings/status
  verbs:
  - patch
{{- end }}
