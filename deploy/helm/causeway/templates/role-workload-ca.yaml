{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.workloadIdentity).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-workload-ca
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - causeway-workload-ca
  resources:
  - secrets
  verbs:
  - get
  - patch
- apiGroups:
  - ""
  resourceNames:
  - {{ default "causeway-workload-ca" .Values.workloadIdentity.caSecret | quote }}
  resources:
  - secrets
  verbs:
  - get
{{- end }}
