{{/*
This file has no objects. It rejects the combinations of values that values.schema.json cannot
express. The setup Job checks more, but "helm template" does not run it.
*/}}
{{- $_ := required "clusterName is required: set it to the cluster's name in the mesh" .Values.clusterName }}
{{- $chained := eq .Values.mode "chained" }}

{{- /* An upgrade with --reuse-values has the former default, and cannot remove it. */}}
{{- if eq (toString .Values.masqueradePeers) "false" }}
  {{- fail (print
    "masqueradePeers was removed in 0.7.0: remove it, and where a server allows a peer's pod CIDR at a node port "
    "or host port, allow the peer's nodes; see Upgrading from 0.6.0 in the changelog. "
    "With --reuse-values, set it to true instead") }}
{{- end }}

{{- /* Ports */}}
{{- $wireguard := (.Values.ports).wireguard | default (list 51871 51872) }}
{{- $ports := dict
  "ports.wireguard[0]" (first $wireguard)
  "ports.wireguard[1]" (last $wireguard)
  "the policy proxy" 7965
  "vxlanPort" (.Values.vxlanPort | default 4789)
  "metrics.port" .Values.metrics.port
  "hubble.port" (.Values.hubble).port
  "hubble.loopbackPort" (.Values.hubble).loopbackPort }}
{{- range $name, $port := include "causeway.ports" . | fromYaml }}
  {{- $_ := set $ports (print "ports." $name) $port }}
{{- end }}
{{- $users := dict }}
{{- range $name, $port := $ports }}
  {{- $number := int $port }}
  {{- with and $number (get $users (toString $number)) }}
    {{- fail (printf "%s and %s are both port %d: change one of them" . $name $number) }}
  {{- end }}
  {{- $_ := set $users (toString $number) $name }}
{{- end }}

{{- /* The network */}}
{{- if and .Values.routeByAddress (not $chained) }}
  {{- fail "routeByAddress requires mode chained" }}
{{- end }}
{{- if and $chained (has (toString .Values.bigTCP) (list "on" "true")) }}
  {{- fail "bigTCP must be auto or off in chained mode" }}
{{- end }}
{{- if eq (toString .Values.routing) "hybrid" }}
  {{- if $chained }}
    {{- fail "routing must be tunnel in chained mode" }}
  {{- else if not (has (toString .Values.encryption) (list "inter-cluster" "off" "false")) }}
    {{- fail "routing hybrid requires encryption inter-cluster or off" }}
  {{- end }}
{{- end }}
{{- if and (.Values.nodeCIDRs).allocate (or $chained (not .Values.podCIDRs)) }}
  {{- fail "nodeCIDRs.allocate requires podCIDRs and mode cni" }}
{{- end }}

{{- with .Values.etcd }}
  {{- if and .nodes .members (ne (len .nodes) (int .members)) }}
    {{- fail "etcd.nodes must list one node for each of etcd.members" }}
  {{- else if and .nodes .storageClass }}
    {{- fail "etcd.nodes and etcd.storageClass are mutually exclusive" }}
  {{- end }}
{{- end }}

{{- with and (.Values.gateway).enabled .Values.gateway }}
  {{- if not (has (.addresses | default "loadbalancer") (list "loadbalancer" "nodes")) }}
    {{- fail "gateway.addresses must be loadbalancer or nodes" }}
  {{- else if not (has (.ingressMode | default "shared") (list "shared" "dedicated")) }}
    {{- fail "gateway.ingressMode must be shared or dedicated" }}
  {{- end }}
{{- end }}

{{- range $name := list "proxySecret" "proxyCASecret" "noProxy" }}
  {{- if and $.Values.transit (get $.Values.transit $name) (not $.Values.transit.proxy) }}
    {{- fail (printf "transit.%s requires transit.proxy" $name) }}
  {{- end }}
{{- end }}

{{- with ((.Values.flows).export).otlp }}
  {{- if and .insecure (or .caSecret .certSecret) }}
    {{- fail "flows.export.otlp.insecure disables TLS, so it cannot be combined with caSecret or certSecret" }}
  {{- end }}
{{- end }}

{{- with .Values.tracing }}
  {{- if and .caSecret (not (hasPrefix "https://" (.endpoint | default ""))) }}
    {{- fail "tracing.caSecret requires an https URL in tracing.endpoint" }}
  {{- end }}
{{- end }}

{{- with and (.Values.workloadIdentity).enabled .Values.workloadIdentity }}
  {{- $domain := .trustDomain | default "" }}
  {{- if and $chained (eq (toString .csiDriver) "none") }}
    {{- fail "workloadIdentity.csiDriver none is not supported in chained mode" }}
  {{- else if and (regexMatch "^[^.]+[.]causeway$" $domain) (ne $domain (print $.Values.clusterName ".causeway")) }}
    {{- fail "workloadIdentity.trustDomain is reserved for another cluster" }}
  {{- else if and .bundleEndpointSecret (not .bundleEndpointPort) }}
    {{- fail "workloadIdentity.bundleEndpointSecret requires bundleEndpointPort" }}
  {{- end }}
{{- end }}
