{{/*
"clustermesh install" renders these templates too, without Helm. They may use the functions of
slim-sprig, which are most of Helm's, and include, toYaml, fromYaml and .Files.Get.

A section of the values may be missing, because "helm upgrade --reuse-values" keeps the defaults of
the chart that first installed the release. Parentheses, as in (.Values.ui).enabled, tolerate that.

A template that is a condition yields "true" or nothing.
*/}}

{{/* The labels of an object. The argument is its component, or "". */}}
{{- define "causeway.labels" -}}
app.kubernetes.io/name: causeway
app.kubernetes.io/part-of: causeway
{{- with . }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* The labels that select the pods of the component in the argument. */}}
{{- define "causeway.selector" -}}
app.kubernetes.io/name: causeway
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* Merges a list of maps, and converts their values to strings. A later map wins. */}}
{{- define "causeway.merge" }}
  {{- $merged := dict }}
  {{- range $map := . }}
    {{- range $key, $value := $map }}
      {{- $_ := set $merged $key (toString $value) }}
    {{- end }}
  {{- end }}
  {{- with $merged }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* The annotations that make an object a hook of the events in the argument. */}}
{{- define "causeway.hook" -}}
helm.sh/hook: {{ . }}
helm.sh/hook-weight: "0"
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{/*
A binding with the name of its role. The argument is a dict:

  root                 the chart's context
  Role or ClusterRole  the role's name
  to                   the ServiceAccount's name
  component            optional; the default is controller
  hook                 optional; the events of which the binding is a hook
*/}}
{{- define "causeway.binding" }}
{{- $kind := ternary "Role" "ClusterRole" (hasKey . "Role") -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ get . $kind }}
  {{- if .Role }}
  namespace: {{ quote .root.Release.Namespace }}
  {{- end }}
  labels: {{- include "causeway.labels" (.component | default "controller") | nindent 4 }}
  {{- with .hook }}
  annotations: {{- include "causeway.hook" . | nindent 4 }}
  {{- end }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ get . $kind }}
subjects:
- kind: ServiceAccount
  name: {{ .to }}
  namespace: {{ quote .root.Release.Namespace }}
{{- end }}

{{- define "causeway.image" }}
  {{- .Values.image | default (print "causeway/clustermesh:" .Chart.AppVersion) }}
{{- end }}

{{/*
The nodes' directory for CNI plugins, or "" for the usual one. Host paths are rendered before the
setup Job can detect anything, and GKE is the only platform whose version determines them.
*/}}
{{- define "causeway.chosenCNIBinDir" }}
  {{- $onGKE := contains "-gke." .Capabilities.KubeVersion.Version }}
  {{- .Values.cni.binDir | default (ternary "/home/kubernetes/bin" "" $onGKE) }}
{{- end }}

{{- define "causeway.cniBinDir" }}
  {{- include "causeway.chosenCNIBinDir" . | default "/opt/cni/bin" }}
{{- end }}

{{- define "causeway.cniConfDir" }}
  {{- .Values.cni.confDir | default "/etc/cni/net.d" }}
{{- end }}

{{- define "causeway.kubeletDir" }}
  {{- (.Values.workloadIdentity).kubeletDir | default "/var/lib/kubelet" }}
{{- end }}

{{/* The name of the SVID volume's CSI driver, or "" if there is none. */}}
{{- define "causeway.csiDriver" }}
  {{- $name := (.Values.workloadIdentity).csiDriver | default "csi.spiffe.io" }}
  {{- if and (.Values.workloadIdentity).enabled (ne $name "none") }}{{ $name }}{{ end }}
{{- end }}

{{/* The URLs of etcd's members, separated by commas. */}}
{{- define "causeway.etcdURLs" }}
  {{- $ports := include "causeway.ports" . | fromYaml }}
  {{- range $i := until (include "causeway.etcdMembers" . | int | default 3) }}
    {{- if $i }},{{ end -}}
    https://causeway-etcd-{{ $i }}.causeway-etcd.{{ $.Release.Namespace }}.svc:{{ $ports.etcdClient }}
  {{- end }}
{{- end }}

{{/* The number of etcd's members, or 0 if the controller chooses it. */}}
{{- define "causeway.etcdMembers" }}
  {{- .Values.etcd.members | int | default (.Values.etcd.nodes | default list | len) }}
{{- end }}

{{/* The ports that only an enabled feature uses. */}}
{{- define "causeway.hubblePort" }}{{ (.Values.hubble).port | int | default 7959 }}{{ end }}
{{- define "causeway.uiAgentPort" }}{{ (.Values.ui).agentPort | int | default 7969 }}{{ end }}
{{- define "causeway.oidcPort" }}{{ ((.Values.workloadIdentity).jwt).port | int | default 7975 }}{{ end }}
{{- define "causeway.globalDNSPort" }}{{ (.Values.globalDNS).port | int | default 7953 }}{{ end }}

{{/* Whether a load balancer leads to the global DNS servers. */}}
{{- define "causeway.balancesGlobalDNS" }}
  {{- if and (.Values.globalDNS).zones (ne (toString .Values.globalDNS.mode) "nodes") }}true{{ end }}
{{- end }}

{{/* Whether a feature needs agents to call the controller. */}}
{{- define "causeway.hasNodeAPI" }}
  {{- if or .Values.nodeCredentials (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled }}true{{ end }}
{{- end }}

{{/* The kinds of the upstream CAs in use, such as "vault cert-manager". */}}
{{- define "causeway.issuers" }}
  {{- $urls := list }}
  {{- if (.Values.workloadIdentity).enabled }}{{ $urls = append $urls .Values.workloadIdentity.caIssuer }}{{ end }}
  {{- if (.Values.tlsInspection).enabled }}{{ $urls = append $urls (.Values.inspectionCA).issuer }}{{ end }}
  {{- range compact $urls }} {{ splitList ":" . | first }}{{ end }}
{{- end }}

{{/* Whether Kubernetes has ValidatingAdmissionPolicy v1. The default version of "helm template" counts. */}}
{{- define "causeway.hasAdmissionPolicies" }}
  {{- if not (regexMatch `^v?1\.2[89]\b` .Capabilities.KubeVersion.Version) }}true{{ end }}
{{- end }}
