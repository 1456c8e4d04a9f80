{{/* The pod of "helm test", without its Job. */}}
apiVersion: v1
kind: Pod
{{ include "causeway.testPod" . }}
