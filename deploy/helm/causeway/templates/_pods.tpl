{{/*
The parts that pods have in common. Unless it says otherwise, each template takes a dict:

  root         the chart's context
  settings     the user's: .Values.agent, .Values.etcd or .Values.controller
  component    the label of that name
  annotations  optional; the pod's own annotations
  priority     optional; the default priority class
  tolerates    the default tolerations: "all", "startup" or "none"
*/}}

{{/* The user's labels and annotations cannot replace Causeway's, on which selectors and rollouts depend. */}}
{{- define "causeway.podMetadata" }}
{{- $labels := include "causeway.labels" .component | fromYaml -}}
labels: {{- include "causeway.merge" (list (.settings).podLabels $labels) | nindent 2 }}
{{- with include "causeway.merge" (list (.settings).podAnnotations .annotations) }}
annotations: {{- nindent 2 . }}
{{- end }}
{{- end }}

{{/* The fields of a pod's spec that the user's settings change. */}}
{{- define "causeway.podSettings" -}}
enableServiceLinks: false
nodeSelector: {{- include "causeway.merge" (list (.settings).nodeSelector (dict "kubernetes.io/os" "linux")) | nindent 2 }}
{{- with (.settings).priorityClassName | default .priority }}
priorityClassName: {{ quote . }}
{{- end }}
{{- if or (.settings).tolerations (eq .tolerates "startup") }}
tolerations:
{{ .root.Files.Get "generated/startup-tolerations.yaml" | trim }}
{{- range (.settings).tolerations }}
- {{ toJson . }}
{{- end }}
{{- else if eq .tolerates "all" }}
tolerations:
- operator: Exists
{{- end }}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}

{{/*
A container's image; the argument is the chart's context. Nodes never pull the default name, because
a runtime would resolve it in a public registry, where anyone may own it.
*/}}
{{- define "causeway.containerImage" -}}
image: {{ include "causeway.image" . | quote }}
{{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
imagePullPolicy: Never
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The variables that point a pod at the API server's direct address; the argument is the chart's context. */}}
{{- define "causeway.apiServerEnv" }}
{{- with .Values.apiServer.host -}}
- name: KUBERNETES_SERVICE_HOST
  value: {{ quote . }}
- name: KUBERNETES_SERVICE_PORT
  value: {{ quote $.Values.apiServer.port }}
{{- end }}
{{- end }}

{{/* The spec of every pod but the agents' and etcd's. Its user differs from that of the gateway proxy. */}}
{{- define "causeway.unprivilegedPod" -}}
{{ include "causeway.podSettings" . }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The container of such a pod. The dict may also have default limits. */}}
{{- define "causeway.unprivilegedContainer" }}
{{- $resources := dict "requests" (dict "cpu" "20m" "memory" "64Mi") }}
{{- with .limits }}{{ $_ := set $resources "limits" . }}{{ end -}}
{{ include "causeway.containerImage" .root }}
command: [/clustermesh]
resources: {{ (.settings).resources | default $resources | toJson }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
The hostPath type of a CNI directory. The argument lists the chart's context, the directory and the
usual one. A new node may not have the usual one yet. In chained mode or with another path, a missing
directory means that the path is wrong.
*/}}
{{- define "causeway.cniDirType" }}
  {{- $mayBeMissing := and (eq (first .).Values.mode "cni") (eq (index . 1) (index . 2)) }}
  {{- ternary "DirectoryOrCreate" "Directory" $mayBeMissing }}
{{- end }}
