{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: {{ .Release.Namespace | quote }}
spec:
  {{- with include "causeway.uiIngress" . }}
  ingress: {{ . }}
  {{- end }}
  podSelector:
    matchLabels:
      app.kubernetes.io/component: ui
      app.kubernetes.io/name: causeway
  policyTypes:
  - Ingress
{{- end }}
