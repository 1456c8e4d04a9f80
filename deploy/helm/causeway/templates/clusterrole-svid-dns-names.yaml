{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (.Values.workloadIdentity).enabled (.Values.workloadIdentity).dnsDomain }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-svid-dns-names
rules:
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - get
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - serviceexports.multicluster.x-k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - watch
{{- end }}
