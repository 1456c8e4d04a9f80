{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- define "causeway.initialCluster" -}}
{{- range $i := until (int .Values.etcd.members) }}{{ if $i }},{{ end }}causeway-etcd-{{ $i }}=causeway-etcd-{{ $i }}.causeway-etcd.{{ $.Release.Namespace }}.svc:7962{{ end -}}
{{- end -}}
{{- define "causeway.storeEndpoints" -}}
[{{- range $i := until (int .Values.etcd.members) }}{{ if $i }},{{ end }}"https://causeway-etcd-{{ $i }}.causeway-etcd.{{ $.Release.Namespace }}.svc:7961"{{ end -}}]
{{- end -}}
{{- /* A file of values that has off without quotes has false. */ -}}
{{- define "causeway.encryption" -}}
{{- if kindIs "bool" .Values.encryption }}{{ ternary "on" "off" .Values.encryption }}{{ else }}{{ default "" .Values.encryption }}{{ end -}}
{{- end -}}
{{- define "causeway.agentConfig" -}}
cluster:
  name: {{ required "clusterName is required: set it to the cluster's name in the mesh" .Values.clusterName | quote }}
  id: {{ int .Values.clusterID }}
  podCIDRs: {{ required "podCIDRs is required: set it to the cluster's pod CIDRs" (default nil .Values.podCIDRs) | toJson }}
  serviceCIDRs: {{ required "serviceCIDRs is required: set it to the cluster's Service CIDRs" (default nil .Values.serviceCIDRs) | toJson }}
  chained: {{ eq .Values.mode "chained" }}{{ with int .Values.vxlanPort }}
node:
  vxlanPort: {{ . }}{{ end }}
kubernetes:
  inCluster: true
kvstore:
  endpoints: {{ include "causeway.storeEndpoints" . }}
  caFile: /var/lib/causeway/pki/ca.crt
  certFile: /var/lib/causeway/pki/agent.crt
  keyFile: /var/lib/causeway/pki/agent.key
encryption:
  mode: {{ include "causeway.encryption" . | quote }}
  cgroup: /sys/fs/cgroup/causeway/wireguard
masquerade: {{ default dict .Values.masquerade | toJson }}
peering: { {{ with .Values.aliases }}aliases: {{ toJson . }}{{ end }} }
metrics:
  listen: "{{ with int .Values.metrics.port }}:{{ . }}{{ end }}"
proxy:
  cgroup: /sys/fs/cgroup/causeway/proxy{{ include "causeway.tracing" . }}{{ include "causeway.flows" . }}{{ include "causeway.hubble" . }}
logLevel: {{ .Values.logLevel | quote }}
socket: /run/causeway/agent.sock
stateDir: /var/lib/causeway{{ if (or (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
nodeAPI:
  namespace: {{ .Release.Namespace | quote }}
  tokenFile: /var/run/secrets/causeway.io/token{{ end }}{{ if (.Values.workloadIdentity).enabled }}
workloadIdentity:
  enabled: true{{ end }}
{{- end -}}
{{- define "causeway.controllerArgs" -}}
{{- if (.Values.gateway).enabled -}}
{{- $addresses := default "loadbalancer" .Values.gateway.addresses -}}
{{- $mode := default "shared" .Values.gateway.ingressMode -}}
{{- if not (has $addresses (list "loadbalancer" "nodes")) }}{{ fail "gateway.addresses must be loadbalancer or nodes" }}{{ end -}}
{{- if not (has $mode (list "shared" "dedicated")) }}{{ fail "gateway.ingressMode must be shared or dedicated" }}{{ end -}}
--gateway --gateway-addresses={{ $addresses }} --ingress-mode={{ $mode }}
{{- end }}{{ range .Values.addressPool }} --address-pool={{ nospace . }}{{ end -}}
{{- if (or (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }} --node-api-address=$(NODE_API_IP){{ end -}}
{{ if (.Values.tlsInspection).enabled }} --tls-inspection --cluster={{ nospace .Values.clusterName }}{{ end }}{{ if (.Values.workloadIdentity).enabled }}{{ if eq .Values.mode "chained" }}{{ fail "workloadIdentity is not supported in chained mode" }}{{ end }} --trust-domain={{ nospace .Values.clusterName }}.causeway{{ with .Values.workloadIdentity.ttl }} --svid-ttl={{ nospace . }}{{ end }}{{ with .Values.workloadIdentity.caSecret }} --workload-ca-secret={{ nospace . }}{{ end }}{{ end }}
{{- end -}}
{{- /* The arguments of the controller that is installed now. */ -}}
{{- define "causeway.installedArgs" -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace "causeway-controller" }}{{ (first .spec.template.spec.containers).args | join " " }}{{ end -}}
{{- end -}}
{{- /*
When the cleanup hook runs. It is not rendered without a cluster: in the output of helm template it
would be an ordinary Job, which would remove the gateway at once.
*/ -}}
{{- define "causeway.cleanupEvent" -}}
{{- $installed := include "causeway.installedArgs" . | splitList " " | compact -}}
{{- if and (not (.Values.gateway).enabled) (or (has "--gateway" $installed) (and (contains "--address-pool=" (join " " $installed)) (not .Values.addressPool))) -}}
pre-upgrade{{ if .Values.addressPool }},pre-delete{{ end }}
{{- else if and (or (.Values.gateway).enabled .Values.addressPool) (lookup "v1" "Namespace" "" "kube-system") -}}
pre-delete
{{- end -}}
{{- end -}}
{{- define "causeway.keptPool" -}}
{{- if ne (include "causeway.cleanupEvent" .) "pre-delete" }}{{ range .Values.addressPool }} --address-pool={{ nospace . }}{{ end }}{{ end -}}
{{- end -}}
{{- define "causeway.hubble" -}}
{{- $ports := get .Values "hubble" | default dict -}}
{{- $section := dict -}}
{{- with get $ports "port" | int }}{{ $_ := set $section "listen" (print "0.0.0.0:" .) }}{{ end -}}
{{- with get $ports "loopbackPort" | int }}{{ $_ := set $section "loopback" (print "127.0.0.1:" .) }}{{ end -}}
{{- with $section }}
hubble: {{ toJson . }}{{ end -}}
{{- end -}}
{{- define "causeway.flows" -}}
{{- $flows := get .Values "flows" | default dict | deepCopy -}}
{{- if get $flows "enabled" }}{{ $_ := unset $flows "enabled" }}{{ end -}}
{{- $export := get $flows "export" | default dict -}}
{{- $file := get $export "file" | default dict -}}
{{- $otlp := get $export "otlp" | default dict -}}
{{- with get $file "path" }}{{ $_ := set $file "path" (print "/host" .) }}{{ else }}{{ $_ := unset $export "file" }}{{ end -}}
{{- if not (get $otlp "endpoint") }}{{ $_ := unset $export "otlp" }}{{ end -}}
{{- if and (get $otlp "insecure") (or (get $otlp "caSecret") (get $otlp "certSecret")) -}}
{{- fail "flows.export.otlp.insecure disables TLS, so it cannot be combined with caSecret or certSecret" -}}
{{- end }}
{{- if get $otlp "caSecret" }}{{ $_ := set $otlp "caFile" "/etc/causeway-secrets/otlp-ca/ca.crt" }}{{ end }}{{ $_ := unset $otlp "caSecret" }}
{{- if get $otlp "certSecret" }}{{ $_ := set $otlp "certFile" "/etc/causeway-secrets/otlp-cert/tls.crt" }}{{ $_ := set $otlp "keyFile" "/etc/causeway-secrets/otlp-cert/tls.key" }}{{ end }}{{ $_ := unset $otlp "certSecret" }}
{{- if get $otlp "headersSecret" }}{{ $_ := set $otlp "headersFile" "/etc/causeway-secrets/otlp-headers/headers" }}{{ end }}{{ $_ := unset $otlp "headersSecret" }}
{{- with $flows }}
flows: {{ toJson . }}{{ end -}}
{{- end -}}
{{- define "causeway.tracing" -}}
{{- $tracing := get .Values "tracing" | default dict -}}
{{- with get $tracing "endpoint" }}
  otlpEndpoint: {{ toJson . }}{{ end -}}
{{- if hasKey $tracing "sampleRate" }}
  traceSampleRate: {{ toJson (float64 $tracing.sampleRate) }}{{ end -}}
{{- end -}}
{{- define "causeway.flowVolumes" -}}
{{- $values := .Values.AsMap -}}
{{- with dig "flows" "export" "file" "path" "" $values }}
- {name: flow-export, hostPath: {path: {{ dir . | quote }}, type: DirectoryOrCreate}}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "caSecret" "" $values) }}
- {name: otlp-ca, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 256}}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "certSecret" "" $values) }}
- {name: otlp-cert, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 256}}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "headersSecret" "" $values) }}
- {name: otlp-headers, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 256}}
{{- end }}
{{- end -}}
{{- define "causeway.flowMounts" -}}
{{- $values := .Values.AsMap -}}
{{- with dig "flows" "export" "file" "path" "" $values }}
- {name: flow-export, mountPath: {{ print "/host" (dir .) | quote }}}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "caSecret" "" $values) }}
- {name: otlp-ca, mountPath: /etc/causeway-secrets/otlp-ca, readOnly: true}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "certSecret" "" $values) }}
- {name: otlp-cert, mountPath: /etc/causeway-secrets/otlp-cert, readOnly: true}
{{- end }}
{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" "headersSecret" "" $values) }}
- {name: otlp-headers, mountPath: /etc/causeway-secrets/otlp-headers, readOnly: true}
{{- end }}
{{- end -}}
