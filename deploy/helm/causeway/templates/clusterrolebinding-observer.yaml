{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (.Values.ui).enabled (.Values.ui).observers }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-observer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: causeway-observer
subjects: {{ include "causeway.uiObservers" . }}
{{- end }}
