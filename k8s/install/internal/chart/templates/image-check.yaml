{{/* This pod prints the image's version. */}}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "cleanup" "tolerates" "startup" }}
apiVersion: v1
kind: Pod
metadata:
  generateName: causeway-image-check-
  namespace: {{ quote .Release.Namespace }}
  {{- include "causeway.podMetadata" $pod | nindent 2 }}
spec:
  {{- include "causeway.unprivilegedPod" $pod | nindent 2 }}
  serviceAccountName: causeway-etcd
  automountServiceAccountToken: false
  restartPolicy: Never
  activeDeadlineSeconds: 240
  hostNetwork: true
  dnsPolicy: Default
  containers:
  - name: check
    {{- include "causeway.unprivilegedContainer" $pod | nindent 4 }}
    args: [version]
    env: {{- include "causeway.apiServerEnv" . | nindent 4 }}
