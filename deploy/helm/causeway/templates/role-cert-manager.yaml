{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (or (and (.Values.workloadIdentity).enabled (hasPrefix "cert-manager:" (default "" (.Values.workloadIdentity).caIssuer))) (and (.Values.tlsInspection).enabled (hasPrefix "cert-manager:" (default "" (.Values.inspectionCA).issuer)))) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-cert-manager
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - cert-manager.io
  resources:
  - certificaterequests
  verbs:
  - create
- apiGroups:
  - cert-manager.io
  resourceNames:
  - causeway-workload-ca
  - causeway-inspection-root
  resources:
  - certificaterequests
  verbs:
  - get
  - delete
{{- end }}
