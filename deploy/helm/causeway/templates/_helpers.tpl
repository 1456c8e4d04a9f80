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
  name: {{ required "clusterName is the cluster's name in the mesh: set it" .Values.clusterName | quote }}
  id: {{ int .Values.clusterID }}
  podCIDRs: {{ required "podCIDRs are the cluster's pod ranges: set them" (default nil .Values.podCIDRs) | toJson }}
  serviceCIDRs: {{ required "serviceCIDRs are the cluster's service ranges: set them" (default nil .Values.serviceCIDRs) | toJson }}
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
  cgroup: /sys/fs/cgroup/causeway/proxy
logLevel: {{ .Values.logLevel | quote }}
socket: /run/causeway/agent.sock
stateDir: /var/lib/causeway
{{- end -}}
{{- define "causeway.controllerArgs" -}}
{{- if (.Values.gateway).enabled -}}
{{- $addresses := default "loadbalancer" .Values.gateway.addresses -}}
{{- $mode := default "shared" .Values.gateway.ingressMode -}}
{{- if not (has $addresses (list "loadbalancer" "nodes")) }}{{ fail "gateway.addresses must be loadbalancer or nodes" }}{{ end -}}
{{- if not (has $mode (list "shared" "dedicated")) }}{{ fail "gateway.ingressMode must be shared or dedicated" }}{{ end -}}
--gateway --gateway-addresses={{ $addresses }} --ingress-mode={{ $mode }}
{{- end }}{{ range .Values.addressPool }} --address-pool={{ nospace . }}{{ end -}}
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
{{- if and (not (.Values.gateway).enabled) (or (has "--gateway" $installed) (and $installed (not .Values.addressPool))) -}}
pre-upgrade{{ if .Values.addressPool }},pre-delete{{ end }}
{{- else if and (or (.Values.gateway).enabled .Values.addressPool) (lookup "v1" "Namespace" "" "kube-system") -}}
pre-delete
{{- end -}}
{{- end -}}
{{- define "causeway.keptPool" -}}
{{- if ne (include "causeway.cleanupEvent" .) "pre-delete" }}{{ range .Values.addressPool }} --address-pool={{ nospace . }}{{ end }}{{ end -}}
{{- end -}}
