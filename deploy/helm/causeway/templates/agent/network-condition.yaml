{{/*
Lets an agent clear its Node's condition NetworkUnavailable. Without the admission policy, it
could claim any address for its node.
*/}}
{{- if and (eq .Values.mode "cni") (include "causeway.hasAdmissionPolicies" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-agent-network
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
      resources: [nodes/status]
      scope: "*"
  matchConditions:
  - name: agents
    expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-agent'
  variables:
  - name: before
    expression: >-
      has(oldObject.status.conditions) ? oldObject.status.conditions : []
  - name: after
    expression: >-
      has(object.status.conditions) ? object.status.conditions : []
  validations:
  - expression: >-
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'] == [object.metadata.name]
    message: a Causeway agent may change only its own Node
    reason: Forbidden
  - expression: >-
      variables.after.all(c, c in variables.before || c.type == 'NetworkUnavailable' &&
      c.status == 'False')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: >-
      variables.before.all(c, c in variables.after || c.type == 'NetworkUnavailable')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: >-
      [object.status, oldObject.status].all(s, s.all(k, k == 'conditions' ||
      (k in object.status) == (k in oldObject.status) && (!(k in object.status) ||
      object.status[k] == oldObject.status[k])))
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: >-
      [object.spec, oldObject.spec].all(s, s.all(k, false || (k in object.spec) == (k in oldObject.spec) &&
      (!(k in object.spec) || object.spec[k] == oldObject.spec[k]))) &&
      ['labels', 'annotations', 'finalizers', 'ownerReferences'].all(k, (k in object.metadata) == (k in oldObject.metadata) &&
      (!(k in object.metadata) || object.metadata[k] == oldObject.metadata[k]))
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-agent-network
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-agent-network
  validationActions: [Deny]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-agent-network
  labels: {{- include "causeway.labels" "taint" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-agent-network" "to" "causeway-agent" "component" "taint") }}
{{- end }}
