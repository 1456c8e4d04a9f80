{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (dig "hubble" "service" false .Values.AsMap) }}
apiVersion: v1
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-ui-client-certs
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
