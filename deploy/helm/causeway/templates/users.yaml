{{/* The ClusterRoles for users of "clustermesh --context". Neither can run commands on a node. */}}
{{- if include "causeway.hasAdmissionPolicies" . }}
# This limits what readers can write.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-reader
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec: {{- .Files.Get "generated/reader-policy.yaml" | trim | nindent 2 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-reader
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-reader
  validationActions: [Deny]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-reader
  labels: {{- include "causeway.labels" "" | nindent 4 }}
rules:
- {apiGroups: [causeway.io], resources: [agentqueries], verbs: [create, get, list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-operator
  labels: {{- include "causeway.labels" "" | nindent 4 }}
rules:
# The verb delete also exempts a user from the policy for readers.
- {apiGroups: [causeway.io], resources: [agentqueries, agentcommands], verbs: [create, get, list, watch, patch, delete]}
- {apiGroups: [causeway.io], resources: [controllercommands], verbs: [create, get, list, watch, patch, delete]}
# The CLI finds out whether the controller holds the CA. An agent could lie about that to get a
# token.
- {apiGroups: [apps], resources: [deployments], resourceNames: [causeway-controller], verbs: [list]}
