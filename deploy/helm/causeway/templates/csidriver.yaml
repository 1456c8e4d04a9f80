{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (and (.Values.workloadIdentity).enabled (ne (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) "none")) }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: {{ (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) | default "csi.spiffe.io" | quote }}
spec:
  attachRequired: false
  fsGroupPolicy: None
  podInfoOnMount: true
  volumeLifecycleModes:
  - Ephemeral
{{- end }}
