{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.workloadIdentity).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-trust-bundle
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-trust-bundle
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ""
  resourceNames:
  - causeway-federation
  resources:
  - configmaps
  verbs:
  - get
{{- end }}
