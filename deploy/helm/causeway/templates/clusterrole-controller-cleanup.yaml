{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if include "causeway.cleanupEvent" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  annotations:
    helm.sh/hook: {{ include "causeway.cleanupEvent" . | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller-cleanup
rules:
- apiGroups:
  - apps
  resourceNames:
  - causeway-controller
  resources:
  - deployments
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - gateway.networking.k8s.io
  resourceNames:
  - causeway
  resources:
  - gatewayclasses
  verbs:
  - list
  - watch
  - delete
{{- end }}
