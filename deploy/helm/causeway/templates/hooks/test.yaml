{{/*
The Job of "helm test". Agents, etcd and the controller use the host network, so they become
ready even if no ordinary pod can start. Plain "helm template" omits it, like the uninstall Job.
*/}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: causeway-test
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "test" | nindent 4 }}
  annotations: {{- include "causeway.hook" "test" | nindent 4 }}
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template: {{- include "causeway.testPod" . | nindent 4 }}
{{- end }}

{{- /* The pod meets the Pod Security level "restricted", and has limits for quotas. */}}
{{- define "causeway.testPod" }}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "test" "tolerates" "startup" }}
{{- $_ := set $pod "limits" (dict "cpu" "500m" "memory" "256Mi") -}}
metadata: {{- include "causeway.podMetadata" $pod | nindent 2 }}
spec:
  {{- include "causeway.unprivilegedPod" $pod | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  dnsPolicy: Default
  containers:
  - name: test
    {{- include "causeway.unprivilegedContainer" $pod | nindent 4 }}
    args: [--help]
{{- end }}
