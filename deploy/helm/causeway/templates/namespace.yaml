{{/* For "helm template" and Argo CD. "helm install" has --create-namespace. */}}
{{- if .Values.createNamespace }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ quote .Release.Namespace }}
  labels:
    {{- include "causeway.labels" "" | nindent 4 }}
    pod-security.kubernetes.io/enforce: privileged
  # It holds the CA and etcd's volumes, so no tool may delete it.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec: {}
{{- end }}
