{{/* Lets the controller give Nodes their pod CIDRs. */}}
{{- if (.Values.nodeCIDRs).allocate }}
{{- if include "causeway.hasAdmissionPolicies" . }}
---
# This limits the controller to the pod CIDRs. It also keeps a kubelet from choosing its own, which
# Kubernetes would allow.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-node-cidrs
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [nodes]
      scope: "*"
  matchConditions:
  - name: controller-or-kubelet
    expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller' ||
      request.userInfo.username.startsWith('system:node:') && has(object.spec.podCIDR) &&
      (oldObject == null || !has(oldObject.spec.podCIDR))
  validations:
  - expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
    message: a node may not choose its pod CIDR, which Causeway allocates
    reason: Forbidden
  - expression: >-
      oldObject == null || [object.spec, oldObject.spec].all(s, s.all(k, k in ['podCIDR', 'podCIDRs'] ||
      (k in object.spec) == (k in oldObject.spec) && (!(k in object.spec) ||
      object.spec[k] == oldObject.spec[k]))) &&
      ['labels', 'annotations', 'finalizers', 'ownerReferences'].all(k, (k in object.metadata) == (k in oldObject.metadata) &&
      (!(k in object.metadata) || object.metadata[k] == oldObject.metadata[k]))
    message: Causeway's controller may set only a Node's pod CIDRs
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-node-cidrs
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-node-cidrs
  validationActions: [Deny]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-node-cidrs
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [patch]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-node-cidrs" "to" "causeway-controller") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-node-cidrs
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-node-cidrs
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-node-cidrs], verbs: [get, update]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-node-cidrs" "to" "causeway-controller") }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-node-cidrs-client
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-node-cidrs], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-node-cidrs-client" "to" "causeway-agent") }}
{{- end }}
