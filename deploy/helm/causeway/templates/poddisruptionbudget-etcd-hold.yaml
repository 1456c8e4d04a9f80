{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-hold
  namespace: {{ .Release.Namespace | quote }}
spec:
  maxUnavailable: 0
  selector:
    matchExpressions:
    - key: causeway.io/etcd-hold
      operator: Exists
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
