{{/* The load balancer in front of the global DNS servers, which the agents run. */}}
{{- if include "causeway.balancesGlobalDNS" . }}
{{- $defaults := dict "service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener" "true" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-global-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  resourceNames: [causeway-global-dns-ipv4, causeway-global-dns-ipv6]
  verbs: [create, patch]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-global-dns" "to" "causeway-controller") }}
---
# It has no selector, because the controller writes its endpoints.
apiVersion: v1
kind: Service
metadata:
  name: causeway-global-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "global-dns" | nindent 4 }}
  annotations: {{- include "causeway.merge" (list $defaults .Values.globalDNS.annotations) | nindent 4 }}
spec:
  type: LoadBalancer
  # This preserves resolvers' IPs, which the rate limit needs.
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  ports:
  - {name: dns-tcp, port: 53, targetPort: {{ include "causeway.globalDNSPort" . }}, protocol: TCP}
  - {name: dns, port: 53, targetPort: {{ include "causeway.globalDNSPort" . }}, protocol: UDP}
{{- end }}
