{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (eq .Values.mode "cni") (not (semverCompare ">=1.28.0-0 <1.30.0-0" .Capabilities.KubeVersion.Version)) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent-network
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-agent'
    name: agents
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - UPDATE
      resources:
      - nodes/status
      scope: '*'
  validations:
  - expression: has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name'
      in request.userInfo.extra && request.userInfo.extra['authentication.kubernetes.io/node-name']
      == [object.metadata.name]
    message: a Causeway agent may change only its own Node
    reason: Forbidden
  - expression: variables.after.all(c, c in variables.before || c.type == 'NetworkUnavailable'
      && c.status == 'False')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: variables.before.all(c, c in variables.after || c.type == 'NetworkUnavailable')
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: '[object.status, oldObject.status].all(s, s.all(k, k == ''conditions''
      || (k in object.status) == (k in oldObject.status) && (!(k in object.status)
      || object.status[k] == oldObject.status[k])))'
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  - expression: '[object.spec, oldObject.spec].all(s, s.all(k, false || (k in object.spec)
      == (k in oldObject.spec) && (!(k in object.spec) || object.spec[k] == oldObject.spec[k])))
      && [''labels'', ''annotations'', ''finalizers'', ''ownerReferences''].all(k,
      (k in object.metadata) == (k in oldObject.metadata) && (!(k in object.metadata)
      || object.metadata[k] == oldObject.metadata[k]))'
    message: a Causeway agent may only clear the condition NetworkUnavailable
    reason: Forbidden
  variables:
  - expression: 'has(oldObject.status.conditions) ? oldObject.status.conditions :
      []'
    name: before
  - expression: 'has(object.status.conditions) ? object.status.conditions : []'
    name: after
{{- end }}
