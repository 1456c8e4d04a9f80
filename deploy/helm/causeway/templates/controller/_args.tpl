{{/* The command, with its access to etcd. */}}
{{- define "causeway.controllerCommand" -}}
- controller
- --namespace={{ .Release.Namespace }}
- --etcd-endpoints={{ include "causeway.etcdURLs" . }}
- --log-level={{ .Values.logLevel }}
- --ca=/authority/ca.crt
- --ca-key=/authority/ca.key
{{- end }}

{{/* The flags that enable features. Those that are copies of values follow from generated/_values.tpl. */}}
{{- define "causeway.featureFlags" }}
{{- $identity := and (.Values.workloadIdentity).enabled .Values.workloadIdentity | default dict }}
{{- $inspectionCA := and (.Values.tlsInspection).enabled .Values.inspectionCA | default dict }}

{{- if (.Values.gateway).enabled }}
- --gateway
- --gateway-addresses={{ .Values.gateway.addresses | default "loadbalancer" }}
- --ingress-mode={{ .Values.gateway.ingressMode | default "shared" }}
{{- end }}
{{- range .Values.addressPool }}
- {{ print "--address-pool=" (replace " " "" .) | quote }}
{{- end }}

{{- if include "causeway.hasNodeAPI" . }}
- --node-api-address=$(NODE_API_IP)
{{- end }}
{{- with (.Values.ports).nodeAPI }}
- --node-api-port={{ . }}
{{- end }}
{{- with (.Values.ports).holder }}
- --holder-port={{ . }}
{{- end }}
{{- if .Values.nodeCredentials }}
- --node-credentials
{{- end }}

{{- if (.Values.tlsInspection).enabled }}
- --tls-inspection
{{- end }}
{{- with $identity.caIssuer }}
- {{ print "--workload-ca-issuer=" . | quote }}
{{- end }}
{{- with $inspectionCA.issuer }}
- {{ print "--inspection-ca-issuer=" . | quote }}
{{- end }}
{{- with $inspectionCA.secret }}
- --inspection-ca-secret={{ . }}
{{- end }}

{{- if (.Values.ui).enabled }}
- --ui-secret=causeway-ui-tls
{{- end }}
{{- if (.Values.hubble).service }}
- --hubble-secret=hubble-ui-client-certs
{{- end }}
{{- with (.Values.globalDNS).zones }}
- --global-dns-zone={{ join "," . }}
{{- end }}

{{- if (.Values.nodeCIDRs).allocate }}
- {{ print "--node-cidrs-from=" (join "," .Values.podCIDRs) | quote }}
- --node-cidr-mask-size-ipv4={{ int .Values.nodeCIDRs.maskSizeIPv4 }}
- --node-cidr-mask-size-ipv6={{ int .Values.nodeCIDRs.maskSizeIPv6 }}
{{- end }}

{{- with ($identity.jwt).issuer }}
- {{ print "--jwt-issuer=" . | quote }}
- --oidc-listen=:{{ include "causeway.oidcPort" $ }}
{{- end }}
{{- with ($identity.jwt).ttl }}
- --jwt-ttl={{ . }}
{{- end }}
{{- if $identity }}
- --trust-domain={{ $identity.trustDomain | default (print .Values.clusterName ".causeway") }}
{{- end }}
{{- end }}
