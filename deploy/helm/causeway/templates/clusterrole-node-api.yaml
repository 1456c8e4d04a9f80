{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (or .Values.nodeCredentials (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
rules:
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - create
  - patch
  - delete
  - get
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - causeway-agent-upgrade
  resources:
  - clusterrolebindings
  verbs:
  - get
  - delete
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
{{- end }}
