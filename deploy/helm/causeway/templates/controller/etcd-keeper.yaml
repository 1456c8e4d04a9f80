{{/* The controller's permissions for looking after etcd, and the agents' for its report. */}}
{{- if include "causeway.hasAdmissionPolicies" . }}
---
# This limits the controller where RBAC cannot. Otherwise it could run any code on a node through
# the StatefulSet, or delete other applications' volumes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: causeway-etcd-keeper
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
      operations: [CREATE, UPDATE, DELETE]
      resources: [persistentvolumes, pods, secrets]
      scope: "*"
    - apiGroups: [apps]
      apiVersions: [v1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [statefulsets]
      scope: "*"
  matchConditions:
  - name: controller
    expression: >-
      request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
  validations:
  - expression: >-
      request.resource.resource != 'persistentvolumes' || [object, oldObject].all(v, v == null ||
      has(v.spec.claimRef) && v.spec.claimRef.namespace == '{{ .Release.Namespace }}' &&
      v.spec.claimRef.name.startsWith('data-causeway-etcd-')) && (oldObject != null ||
      has(object.spec.hostPath) && object.spec.hostPath.path.startsWith('/var/lib/causeway/etcd/'))
    message: Causeway's controller may only manage etcd's volumes
  - expression: >-
      request.resource.resource != 'statefulsets' || object.spec.template == oldObject.spec.template
    message: Causeway's controller may only scale etcd
  - expression: >-
      request.resource.resource != 'pods' || object == null || object.spec == oldObject.spec
    message: Causeway's controller may not change a pod's spec
  - expression: >-
      request.resource.resource != 'secrets' || request.name != 'causeway-authority' ||
      oldObject == null && object.type == 'Opaque'
    message: Causeway's controller may only restore a deleted CA
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: causeway-etcd-keeper
  labels: {{- include "causeway.labels" "" | nindent 4 }}
spec:
  policyName: causeway-etcd-keeper
  validationActions: [Deny]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-etcd-keeper
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
# The rest shows which nodes autoscalers would remove.
- {apiGroups: [""], resources: [pods], verbs: [list]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [cluster-autoscaler-status], verbs: [get]}
- {apiGroups: [karpenter.sh], resources: [nodeclaims], verbs: [list]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-etcd-keeper" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-etcd-keeper
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd], verbs: [get, watch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd-state], verbs: [watch, create, patch]}
- {apiGroups: [""], resources: [secrets], resourceNames: [causeway-authority], verbs: [watch, create, patch]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [causeway-etcd], verbs: [get, watch, patch]}
- apiGroups: [""]
  resources: [pods]
  resourceNames: [causeway-etcd-0, causeway-etcd-1, causeway-etcd-2, causeway-etcd-3, causeway-etcd-4]
  verbs: [patch, delete]
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, watch]}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames:
  - data-causeway-etcd-0
  - data-causeway-etcd-1
  - data-causeway-etcd-2
  - data-causeway-etcd-3
  - data-causeway-etcd-4
  verbs: [delete]
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-etcd-keeper" "to" "causeway-controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-etcd-state
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [causeway-etcd-state], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-etcd-state" "to" "causeway-agent") }}
