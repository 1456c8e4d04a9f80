{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: v1
data:
  spec.json: {{ include "causeway.storeSpec" . | quote }}
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: {{ .Release.Namespace | quote }}
