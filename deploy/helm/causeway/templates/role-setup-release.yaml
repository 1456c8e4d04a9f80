{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup-release
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-install
  resources:
  - configmaps
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - apps
  resourceNames:
  - causeway-agent
  resources:
  - daemonsets
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - controllerrevisions
  verbs:
  - list
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - list
  - delete
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-state
  resources:
  - configmaps
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - list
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
  - patch
- apiGroups:
  - apps
  resourceNames:
  - causeway-etcd
  resources:
  - statefulsets
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
