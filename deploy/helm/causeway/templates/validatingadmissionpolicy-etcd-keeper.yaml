{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if not (semverCompare ">=1.28.0-0 <1.30.0-0" .Capabilities.KubeVersion.Version) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd-keeper
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:causeway-controller'
    name: controller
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
      - DELETE
      resources:
      - persistentvolumes
      - pods
      - secrets
      scope: '*'
    - apiGroups:
      - apps
      apiVersions:
      - v1
      operations:
      - CREATE
      - UPDATE
      - DELETE
      resources:
      - statefulsets
      scope: '*'
  validations:
  - expression: request.resource.resource != 'persistentvolumes' || [object, oldObject].all(v,
      v == null || has(v.spec.claimRef) && v.spec.claimRef.namespace == '{{ .Release.Namespace }}'
      && v.spec.claimRef.name.startsWith('data-causeway-etcd-')) && (oldObject !=
      null || has(object.spec.hostPath) && object.spec.hostPath.path.startsWith('/var/lib/causeway/etcd/'))
    message: Causeway's controller may only manage etcd's volumes
  - expression: request.resource.resource != 'statefulsets' || object.spec.template
      == oldObject.spec.template
    message: Causeway's controller may only scale etcd
  - expression: request.resource.resource != 'pods' || object == null || object.spec
      == oldObject.spec
    message: Causeway's controller may not change a pod's spec
  - expression: request.resource.resource != 'secrets' || request.name != 'causeway-authority'
      || oldObject == null && object.type == 'Opaque'
    message: Causeway's controller may only restore a deleted CA
{{- end }}
