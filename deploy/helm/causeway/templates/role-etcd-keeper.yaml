{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - watch
  - create
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-authority
  resources:
  - secrets
  verbs:
  - watch
  - create
  - patch
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - get
  - watch
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resourceNames:
  - data-causeway-etcd-0
  - data-causeway-etcd-1
  - data-causeway-etcd-2
  - data-causeway-etcd-3
  - data-causeway-etcd-4
  resources:
  - persistentvolumeclaims
  verbs:
  - delete
