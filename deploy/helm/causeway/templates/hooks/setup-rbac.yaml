{{/* The setup Job's permissions. Helm, Argo CD and Flux delete them after the Job. */}}
{{- $events := "pre-install,pre-upgrade,pre-rollback" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-setup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "setup" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-setup
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  verbs: [get, create, patch]
  resourceNames: {{- .Files.Get "generated/crd-names.yaml" | trim | nindent 2 }}
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  resourceNames: [causeway]
  verbs: [get, list, watch, delete]
# The checks and the detection read these.
- {apiGroups: [""], resources: [nodes, pods], verbs: [list]}
- {apiGroups: [apps], resources: [daemonsets], verbs: [list]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list]}
- {apiGroups: [storage.k8s.io], resources: [csidrivers], verbs: [get]}
- {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
- {apiGroups: [networking.k8s.io], resources: [servicecidrs], resourceNames: [kubernetes], verbs: [get]}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [peerings.causeway.io]
  verbs: [get]
- {apiGroups: [""], resources: [configmaps], resourceNames: [kubeadm-config], verbs: [get]}
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  verbs: [list]
- {apiGroups: [cilium.io], resources: [ciliumenvoyconfigs, ciliumclusterwideenvoyconfigs], verbs: [list]}
# Which Services have an access control, and the cluster IP of "kubernetes".
- {apiGroups: [""], resources: [services], verbs: [list]}
- {apiGroups: [causeway.io], resources: [routepolicies], verbs: [list]}
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceimports], verbs: [list]}
- {apiGroups: [gateway.networking.k8s.io], resources: [httproutes, grpcroutes], verbs: [list]}
# Which CNI plugin the cluster has.
- {apiGroups: [""], resources: [configmaps], resourceNames: [cilium-config, causeway-handover], verbs: [get]}
- {apiGroups: [crd.projectcalico.org], resources: [ippools, felixconfigurations, ipamblocks], verbs: [list]}
- {apiGroups: [projectcalico.org], resources: [ippools, felixconfigurations], verbs: [list]}
# Agents keep their permission to write mirrors until they are replaced.
- {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [causeway-agent], verbs: [get]}
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterroles]
  resourceNames: [causeway-agent-mirror]
  verbs: [bind]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterrolebindings]
  resourceNames: [causeway-agent-upgrade]
  verbs: [get, list, watch, create, patch, delete]
# etcd's volumes on the nodes' disks.
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, create, patch]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-setup" "to" "causeway-setup" "hook" $events) }}
---
# It reads the installation, stores its options, and prepares etcd's volumes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-setup-release
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-install], verbs: [get, create, patch]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [causeway-agent], verbs: [get]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [causeway-etcd], verbs: [get]}
# In a Role, this covers only its own namespace.
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
- {apiGroups: [apps], resources: [controllerrevisions], verbs: [list]}
- {apiGroups: [batch], resources: [jobs], verbs: [list, delete]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd-state], verbs: [get, create, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames:
  - data-causeway-etcd-0
  - data-causeway-etcd-1
  - data-causeway-etcd-2
  - data-causeway-etcd-3
  - data-causeway-etcd-4
  verbs: [patch]
# The StatefulSet is recreated when its claim template changes.
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [causeway-etcd]
  verbs: [list, watch, create, patch, delete]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-setup-release" "to" "causeway-setup" "hook" $events) }}
---
# It reports what an upgrade from 0.6.0 closes.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-setup-policies
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
{{ .Files.Get "generated/closure-rules.yaml" | trim }}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-setup-policies" "to" "causeway-setup" "hook" $events) }}
{{- if eq .Values.mode "chained" }}
---
# The settings of other CNI plugins.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-setup-plugins
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [antrea-config, canal-config, kube-flannel-cfg, rke2-canal-config]
  verbs: [get]
- {apiGroups: [acn.azure.com], resources: [nodenetworkconfigs], verbs: [list]}
# Whether Cilium's ClusterMesh is enabled.
- {apiGroups: [""], resources: [services], resourceNames: [clustermesh-apiserver], verbs: [get]}
- {apiGroups: [""], resources: [secrets], resourceNames: [cilium-clustermesh], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-setup-plugins" "to" "causeway-setup" "hook" $events) }}
{{- end }}
{{- if not .Values.serviceCIDRs }}
---
# Before Kubernetes 1.33, a dry run reveals the Service CIDRs.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-setup-probe
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services], verbs: [create]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-setup-probe" "to" "causeway-setup" "hook" $events) }}
{{- end }}
{{- if include "causeway.generatesAuthority" . }}
---
# RBAC cannot restrict "create" to one name. Without update, patch and delete, the Job cannot
# replace a CA.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-setup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [causeway-authority], verbs: [get]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [causeway-etcd], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-setup" "to" "causeway-setup" "hook" $events) }}
{{- end }}
{{- if (.Values.gateway).enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-setup-gateway
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  verbs: [get, list, watch, create, patch]
  resourceNames: {{- .Files.Get "generated/gateway-crd-names.yaml" | trim | nindent 2 }}
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  resourceNames: [causeway]
  verbs: [create, patch]
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-setup-gateway" "to" "causeway-setup" "hook" $events) }}
{{- end }}
{{- if (.Values.tlsInspection).enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-setup-tls-inspection
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
  annotations: {{- include "causeway.hook" $events | nindent 4 }}
rules:
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [referencegrants.gateway.networking.k8s.io]
  verbs: [get, create, patch]
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-setup-tls-inspection" "to" "causeway-setup" "hook" $events) }}
{{- end }}
