{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.tlsInspection).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-tls-inspection
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-inspection-root
  resources:
  - secrets
  verbs:
  - patch
{{- end }}
