{{/*
This Job cleans the nodes. It runs after the deletion, so that its failure cannot keep a release
installed. The chart must have no pre-delete hook: Argo CD runs both kinds even for a deletion
that does not cascade, which a hook can tell only afterwards. Plain "helm template" knows no
kinds, and so omits the Job, which "kubectl apply" would run at once.
*/}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
{{- $events := "post-delete" }}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "uninstall" "tolerates" "startup" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-uninstall
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "uninstall" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-uninstall
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list, patch]}
- {apiGroups: [""], resources: [events], verbs: [create]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [causeway-agent], verbs: [list]}
- {apiGroups: [""], resources: [services/status], verbs: [update]}
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  resourceNames: [causeway]
  verbs: [get, list, watch, delete]
- {apiGroups: [causeway.io], resources: [peerings], verbs: [list]}
- {apiGroups: [causeway.io], resources: [peerings/status], verbs: [patch]}
{{ .Files.Get "generated/sweep-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-uninstall" "to" "causeway-uninstall" "hook" $events) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-uninstall
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-install, causeway-etcd-state], verbs: [get]}
- {apiGroups: [""], resources: [resourcequotas], resourceNames: [causeway-priorities], verbs: [get]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [causeway-agent], verbs: [get]}
- apiGroups: [apps]
  resources: [daemonsets]
  resourceNames: [causeway-undo]
  verbs: [get, list, watch, create, patch, delete]
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [events], verbs: [list]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-uninstall" "to" "causeway-uninstall" "hook" $events) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: causeway-uninstall
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "uninstall" | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-uninstall
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: Default
      containers:
      - name: clean-nodes
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args:
        - clean-nodes
        - --namespace={{ .Release.Namespace }}
        - --image=$(IMAGE)
        env:
        {{- include "causeway.apiServerEnv" . | nindent 8 }}
        - name: IMAGE
          value: {{ include "causeway.image" . | quote }}
{{- end }}
