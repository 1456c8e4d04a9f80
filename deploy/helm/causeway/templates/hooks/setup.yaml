{{/*
The setup Job checks the values against the cluster, and creates what a chart cannot render: the
CA, the detected settings, and the CRDs that other software may own. To "kubectl apply" it is an
ordinary Job.
*/}}
{{- $events := "pre-install,pre-upgrade,pre-rollback" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-setup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "setup" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
data:
  values.json: {{ include "causeway.values" . | quote }}
---
# A Job is immutable, so "kubectl apply" needs a new name for a new spec.
apiVersion: batch/v1
kind: Job
metadata:
  name: causeway-setup-{{ include "causeway.setupSpec" . | sha256sum | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "setup" | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
{{- include "causeway.setupSpec" . }}

{{- /*
It has neither a deadline nor a TTL. After "kubectl apply", a Job that expired would be drift, and
nothing would repeat one that timed out while it waited for nodes or the image.
*/}}
{{- define "causeway.setupSpec" }}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "setup" "tolerates" "startup" }}
spec:
  backoffLimit: 4
  # Exit code 2 means that the values are rejected, so retrying does not help.
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes: {operator: In, values: [2]}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-setup
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: Default
      containers:
      - name: setup
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args:
        - prepare-cluster
        - --namespace={{ .Release.Namespace }}
        - --cluster-name={{ .Values.clusterName }}
        - --release={{ .Release.Name }}
        - --values=/etc/causeway-values/values.json
        {{- if include "causeway.generatesAuthority" . }}
        - --authority
        {{- end }}
        {{- if (.Values.gateway).enabled }}
        - --gateway
        {{- end }}
        {{- if (.Values.tlsInspection).enabled }}
        - --tls-inspection
        {{- end }}
        env:
        {{- include "causeway.apiServerEnv" . | nindent 8 }}
        # Other values need another Job, which checks them. The log level needs no check.
        - name: VALUES_HASH
          value: {{ omit (include "causeway.values" . | fromJson) "logLevel" | toJson | sha256sum | quote }}
        volumeMounts:
        - {name: values, mountPath: /etc/causeway-values, readOnly: true}
      volumes:
      - name: values
        configMap: {name: causeway-setup}
{{- end }}

{{- /* The values name Secrets, but contain none. A parent chart's global values might, and are left out. */}}
{{- define "causeway.values" }}
  {{- $values := omit .Values "global" | toJson | fromJson }}
  {{- $_ := set $values.cni "binDir" (include "causeway.chosenCNIBinDir" .) }}
  {{- $_ := set $values "image" (include "causeway.image" .) }}
  {{- toJson $values }}
{{- end }}

{{- define "causeway.generatesAuthority" }}
  {{- if ne (toString (.Values.authority).generate) "false" }}true{{ end }}
{{- end }}
