{{/* The CA that signs SVIDs, OIDC discovery, and SPIFFE federation. */}}
{{- if (.Values.workloadIdentity).enabled }}
# The controller owns the data. The Secret is here because RBAC cannot restrict "create" to one
# name.
apiVersion: v1
kind: Secret
metadata:
  name: causeway-workload-ca
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-workload-ca
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [causeway-workload-ca], verbs: [get, patch]}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ .Values.workloadIdentity.caSecret | default "causeway-workload-ca" | quote }}]
  verbs: [get]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-workload-ca" "to" "causeway-controller") }}
{{- if (.Values.workloadIdentity.jwt).issuer }}
---
apiVersion: v1
kind: Service
metadata:
  name: causeway-oidc
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "causeway.selector" "controller" | nindent 4 }}
  ports:
  - {name: http, port: 80, targetPort: {{ include "causeway.oidcPort" . }}, protocol: TCP}
{{- end }}
---
# The controller owns its data. The administrator creates the other ConfigMap of the Role.
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-trust-bundle
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-trust-bundle
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-trust-bundle], verbs: [get, patch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-federation], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-trust-bundle" "to" "causeway-controller") }}
{{- if .Values.workloadIdentity.dnsDomain }}
---
# The controller needs pods' labels and ServiceExports for the DNS names in SVIDs.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-svid-dns-names
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [pods], verbs: [list, watch]}
- {apiGroups: [""], resources: [services], verbs: [get]}
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceexports], verbs: [get, list, watch]}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [serviceexports.multicluster.x-k8s.io]
  verbs: [watch]
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-svid-dns-names" "to" "causeway-controller") }}
{{- end }}
{{- end }}
