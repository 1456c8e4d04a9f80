{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (dig "hubble" "service" false .Values.AsMap) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-ui-client-certs
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - hubble-ui-client-certs
  resources:
  - secrets
  verbs:
  - get
  - patch
{{- end }}
