{{/* Gateway API and Ingress. The setup Job creates the GatewayClass, after its CRD. */}}
{{- if (.Values.gateway).enabled }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-controller-gateway
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
{{ .Files.Get "generated/gateway-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-controller-gateway" "to" "causeway-controller") }}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: causeway
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
spec:
  controller: causeway.io/ingress-controller
{{- end }}
