{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (dig "nodeCIDRs" "allocate" false .Values.AsMap) (not (semverCompare ">=1.28.0-0 <1.30.0-0" .Capabilities.KubeVersion.Version)) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-cidrs
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
      || request.userInfo.username.startsWith('system:node:') && has(object.spec.podCIDR)
      && (oldObject == null || !has(oldObject.spec.podCIDR))
    name: controller-or-kubelet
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
      - CREATE
      - UPDATE
      resources:
      - nodes
      scope: '*'
  validations:
  - expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
    message: a node may not choose its pod CIDR, which Causeway allocates
    reason: Forbidden
  - expression: oldObject == null || [object.spec, oldObject.spec].all(s, s.all(k,
      k in ['podCIDR', 'podCIDRs'] || (k in object.spec) == (k in oldObject.spec)
      && (!(k in object.spec) || object.spec[k] == oldObject.spec[k]))) && ['labels',
      'annotations', 'finalizers', 'ownerReferences'].all(k, (k in object.metadata)
      == (k in oldObject.metadata) && (!(k in object.metadata) || object.metadata[k]
      == oldObject.metadata[k]))
    message: Causeway's controller may set only a Node's pod CIDRs
    reason: Forbidden
{{- end }}
