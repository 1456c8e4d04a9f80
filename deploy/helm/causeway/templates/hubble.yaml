{{/*
What the hubble CLI and Hubble UI's manifests expect. It needs no relay, because every agent
serves the whole mesh.
*/}}
{{- if (.Values.hubble).service }}
# The controller owns the data. The Secret is here because RBAC cannot restrict "create" to one
# name.
apiVersion: v1
kind: Secret
metadata:
  name: hubble-ui-client-certs
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: hubble-ui-client-certs
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [hubble-ui-client-certs], verbs: [get, patch]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "hubble-ui-client-certs" "to" "causeway-controller") }}
---
apiVersion: v1
kind: Service
metadata:
  name: hubble-relay
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "causeway.selector" "agent" | nindent 4 }}
  ports:
  - {name: grpc, port: 443, targetPort: {{ include "causeway.hubblePort" . }}, protocol: TCP}
{{- end }}
