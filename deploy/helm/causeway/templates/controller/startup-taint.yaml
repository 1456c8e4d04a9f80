{{/*
Lets the controller taint new Nodes, with a taint that evicts no pod. A cluster that is too old
for the admission policy gets the permission anyway: there the controller can already run any
pod through etcd's StatefulSet.
*/}}
{{- if eq .Values.mode "chained" }}
{{- if include "causeway.hasAdmissionPolicies" . }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-controller-taint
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
  - name: controller
    expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
  variables:
  - name: before
    expression: >-
      has(oldObject.spec.taints) ? oldObject.spec.taints : []
  - name: after
    expression: >-
      has(object.spec.taints) ? object.spec.taints : []
  validations:
  - expression: >-
      (variables.before + variables.after).all(t, t in variables.before && t in variables.after ||
      t.key == 'startup-taint.cluster-autoscaler.kubernetes.io/causeway' && has(t.value) &&
      t.value == 'new-node' && t.effect == 'NoSchedule')
    message: Causeway's controller may change only its own startup taint
    reason: Forbidden
  - expression: >-
      [object.spec, oldObject.spec].all(s, s.all(k, k == 'taints' ||
      (k in object.spec) == (k in oldObject.spec) && (!(k in object.spec) ||
      object.spec[k] == oldObject.spec[k]))) &&
      ['labels', 'annotations', 'finalizers', 'ownerReferences'].all(k, (k in object.metadata) == (k in oldObject.metadata) &&
      (!(k in object.metadata) || object.metadata[k] == oldObject.metadata[k]))
    message: Causeway's controller may change only a Node's taints
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-controller-taint
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-controller-taint
  validationActions: [Deny]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-controller-taint
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [patch]}
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [causeway-agent], verbs: [list, watch]}
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterrolebindings]
  resourceNames: [causeway-agent-taint]
  verbs: [list, watch]
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-controller-taint" "to" "causeway-controller") }}
{{- end }}
