{{/* One port for the peers that cannot reach the nodes. */}}
{{- if (.Values.transit).service }}
{{- $ports := include "causeway.ports" . | fromYaml }}
{{- $transit := .Values.transit }}
{{- $port := $transit.servicePort | default $ports.transit }}
{{- $balanced := eq $transit.service "LoadBalancer" }}

{{- /* Without this annotation, the AWS Load Balancer Controller silently omits the UDP port. */}}
{{- $defaults := dict }}
{{- if and $balanced (not $transit.tcpOnly) }}
  {{- $_ := set $defaults "service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener" "true" }}
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-transit
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "transit" | nindent 4 }}
rules:
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  resourceNames: [causeway-transit]
  verbs: [create, patch]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-transit" "to" "causeway-controller" "component" "transit") }}
---
# It has no selector. The controller writes its endpoints, which stay while an agent restarts, as
# the relay does.
apiVersion: v1
kind: Service
metadata:
  name: causeway-transit
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "transit" | nindent 4 }}
  {{- with include "causeway.merge" (list $defaults $transit.annotations) }}
  annotations: {{- nindent 4 . }}
  {{- end }}
spec:
  type: {{ $transit.service }}
  {{- if $balanced }}
  # The load balancer then checks which nodes to use. A node port must work on all.
  externalTrafficPolicy: Local
  {{- end }}
  ports:
  - {name: tcp, port: {{ $port }}, targetPort: {{ $ports.transit }}, protocol: TCP}
  {{- if not $transit.tcpOnly }}
  - {name: udp, port: {{ $port }}, targetPort: {{ $ports.transit }}, protocol: UDP}
  {{- end }}
{{- end }}
