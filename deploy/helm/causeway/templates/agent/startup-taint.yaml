{{/*
Lets an agent remove its node's startup taint. Without the admission policy, the permission
would be unsafe.
*/}}
{{- if include "causeway.hasAdmissionPolicies" . }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-agent-taint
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
      operations: [UPDATE]
      resources: [nodes]
      scope: "*"
  matchConditions:
  - name: agents
    expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-agent'
  variables:
  - name: before
    expression: >-
      has(oldObject.spec.taints) ? oldObject.spec.taints : []
  - name: after
    expression: >-
      has(object.spec.taints) ? object.spec.taints : []
  validations:
  - expression: >-
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'] == [object.metadata.name]
    message: a Causeway agent may change only its own Node
    reason: Forbidden
  - expression: >-
      variables.after.all(t, t in variables.before) && variables.before.all(t, t in variables.after ||
      t.key in ["causeway.io/agent-not-ready","startup-taint.cluster-autoscaler.kubernetes.io/causeway","node.cilium.io/agent-not-ready"])
    message: a Causeway agent may remove only startup taints
    reason: Forbidden
  - expression: >-
      [object.spec, oldObject.spec].all(s, s.all(k, k == 'taints' ||
      (k in object.spec) == (k in oldObject.spec) && (!(k in object.spec) ||
      object.spec[k] == oldObject.spec[k]))) &&
      ['labels', 'annotations', 'finalizers', 'ownerReferences'].all(k, (k in object.metadata) == (k in oldObject.metadata) &&
      (!(k in object.metadata) || object.metadata[k] == oldObject.metadata[k]))
    message: a Causeway agent may change only a Node's taints
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-agent-taint
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-agent-taint
  validationActions: [Deny]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-agent-taint
  labels: {{- include "causeway.labels" "taint" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [patch]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-agent-taint" "to" "causeway-agent" "component" "taint") }}
{{- end }}
