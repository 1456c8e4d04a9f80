{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.gateway).enabled }}
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway
spec:
  controller: causeway.io/ingress-controller
{{- end }}
