{{/*
The configuration that all agents share. Each reads the settings of its node from its Node.

"causeway.settings" yields the keys that are copies of values; see generated/_values.tpl. A key is
left out while its value is unset, because the image of a rollback rejects keys that it does not know.
The text's hash restarts the agents, so even another order of the keys does that.
*/}}
{{- define "causeway.agentConfig" -}}
cluster:
  name: {{ quote .Values.clusterName }}
  id: {{ int .Values.clusterID }}
  podCIDRs: {{ .Values.podCIDRs | default list | toJson }}
  serviceCIDRs: {{ .Values.serviceCIDRs | default list | toJson }}
  chained: {{ eq .Values.mode "chained" }}
  {{- include "causeway.settings" (dict "root" $ "section" "cluster") }}
{{- include "causeway.optionalSection" (dict "root" $ "section" "node") }}
kubernetes:
  inCluster: true
  {{- include "causeway.settings" (dict "root" $ "section" "kubernetes") }}
kvstore:
  endpoints: {{ include "causeway.etcdURLs" . | splitList "," | toJson }}
  caFile: /var/lib/causeway/pki/ca.crt
  certFile: /var/lib/causeway/pki/agent.crt
  keyFile: /var/lib/causeway/pki/agent.key
  {{- include "causeway.settings" (dict "root" $ "section" "kvstore") }}
encryption:
  mode: {{ include "causeway.encryptionMode" . | quote }}
  cgroup: /sys/fs/cgroup/causeway/wireguard
  {{- include "causeway.settings" (dict "root" $ "section" "encryption") }}
masquerade: {{ .Values.masquerade | default dict | toJson }}
{{- $early := list "gossip" "peering" "transit" "maps" "companions" "controlPorts" }}
{{- range $early }}
{{- include "causeway.optionalSection" (dict "root" $ "section" .) }}
{{- end }}
metrics:
  listen: "{{ with int .Values.metrics.port }}:{{ . }}{{ end }}"
  {{- include "causeway.settings" (dict "root" $ "section" "metrics") }}
proxy:
  cgroup: /sys/fs/cgroup/causeway/proxy
  {{- include "causeway.settings" (dict "root" $ "section" "proxy") }}
  {{- include "causeway.tracingSettings" . }}
{{- with include "causeway.flowsSection" . }}
flows: {{ . }}
{{- end }}
{{- with include "causeway.hubbleSection" . }}
hubble: {{ . }}
{{- end }}
{{- if (.Values.ui).enabled }}
ui: {listen: "0.0.0.0:{{ include "causeway.uiAgentPort" . }}"}
{{- end }}
{{- if (.Values.globalDNS).zones }}
globalDNS: {{ include "causeway.globalDNSSection" . }}
{{- end }}
logLevel: {{ quote .Values.logLevel }}
socket: /run/causeway/agent.sock
stateDir: /var/lib/causeway
{{- include "causeway.settings" (dict "root" $ "section" "") }}
{{- if include "causeway.hasNodeAPI" . }}
nodeAPI:
  namespace: {{ quote .Release.Namespace }}
  tokenFile: /var/run/secrets/causeway.io/token
{{- end }}
{{- $written := concat $early (list "cluster" "node" "kubernetes" "kvstore" "encryption" "metrics" "proxy" "globalDNS") }}
{{- range include "causeway.sections" . | splitList " " }}
{{- if not (has . $written) }}
{{- include "causeway.optionalSection" (dict "root" $ "section" .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* A section that is left out unless it has settings. */}}
{{- define "causeway.optionalSection" }}
{{- with print (include "causeway.rollbackSettings" .) (include "causeway.settings" .) }}
{{ $.section }}:{{ . }}
{{- end }}
{{- end }}

{{/* YAML reads off without quotes as false. */}}
{{- define "causeway.encryptionMode" }}
  {{- if kindIs "bool" .Values.encryption }}
    {{- ternary "on" "off" .Values.encryption }}
  {{- else }}
    {{- .Values.encryption | default "" }}
  {{- end }}
{{- end }}

{{- define "causeway.tracingSettings" }}
{{- $tracing := .Values.tracing | default dict }}
{{- with $tracing.endpoint }}
  otlpEndpoint: {{ toJson . }}
{{- end }}
{{- if $tracing.caSecret }}
  otlpCAFile: /etc/causeway-secrets/trace-ca/ca.crt
{{- end }}
{{- if hasKey $tracing "sampleRate" }}
  traceSampleRate: {{ float64 $tracing.sampleRate | toJson }}
{{- end }}
{{- end }}

{{/* The value "flows", with the paths in the agent's container in place of Secrets and the node's path. */}}
{{- define "causeway.flowsSection" }}
  {{- $flows := .Values.flows | default dict | toJson | fromJson }}
  {{- $export := $flows.export | default dict }}
  {{- if $flows.enabled }}
    {{- $_ := unset $flows "enabled" }}
  {{- end }}

  {{- with ($export.file).path }}
    {{- $_ := set $export.file "path" (print "/host" .) }}
  {{- else }}
    {{- $_ := unset $export "file" }}
  {{- end }}

  {{- with and ($export.otlp).endpoint $export.otlp }}
    {{- if .caSecret }}
      {{- $_ := set . "caFile" "/etc/causeway-secrets/otlp-ca/ca.crt" }}
    {{- end }}
    {{- if .certSecret }}
      {{- $_ := set . "certFile" "/etc/causeway-secrets/otlp-cert/tls.crt" }}
      {{- $_ := set . "keyFile" "/etc/causeway-secrets/otlp-cert/tls.key" }}
    {{- end }}
    {{- if .headersSecret }}
      {{- $_ := set . "headersFile" "/etc/causeway-secrets/otlp-headers/headers" }}
    {{- end }}
    {{- $_ := set $export "otlp" (omit . "caSecret" "certSecret" "headersSecret") }}
  {{- else }}
    {{- $_ := unset $export "otlp" }}
  {{- end }}

  {{- with $flows }}{{ toJson . }}{{ end }}
{{- end }}

{{- define "causeway.hubbleSection" }}
  {{- $section := dict }}
  {{- if or (.Values.hubble).service (.Values.hubble).port }}
    {{- $_ := set $section "listen" (print "0.0.0.0:" (include "causeway.hubblePort" .)) }}
  {{- end }}
  {{- with (.Values.hubble).loopbackPort | int }}
    {{- $_ := set $section "loopback" (print "127.0.0.1:" .) }}
  {{- end }}
  {{- with $section }}{{ toJson . }}{{ end }}
{{- end }}

{{- define "causeway.globalDNSSection" }}
  {{- $section := include "causeway.settings" (dict "root" $ "section" "globalDNS") | fromYaml }}
  {{- if include "causeway.balancesGlobalDNS" . }}
    {{- $_ := set $section "listen" (print ":" (include "causeway.globalDNSPort" .)) }}
  {{- end }}
  {{- toJson $section }}
{{- end }}
