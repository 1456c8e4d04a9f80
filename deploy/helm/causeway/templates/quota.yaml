# Some API servers, such as GKE's, admit pods of these priority classes only if a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: causeway-priorities
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  hard:
    pods: "1M"
  scopeSelector:
    matchExpressions:
    - operator: In
      scopeName: PriorityClass
      values: [system-node-critical, system-cluster-critical]
