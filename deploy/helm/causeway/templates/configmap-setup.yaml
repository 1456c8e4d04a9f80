{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: v1
data:
  values.json: {{ include "causeway.values" . | quote }}
kind: ConfigMap
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
  namespace: {{ .Release.Namespace | quote }}
