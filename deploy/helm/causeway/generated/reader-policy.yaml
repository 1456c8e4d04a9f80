# The spec of the ValidatingAdmissionPolicy that restricts readers. RBAC cannot
# express ownership, and ResourceQuota does not cover cluster-scoped objects.
failurePolicy: Fail
matchConstraints:
  matchPolicy: Equivalent
  namespaceSelector: {}
  objectSelector: {}
  resourceRules:
  - {apiGroups: [causeway.io], apiVersions: ["*"], resources: [agentqueries], operations: [CREATE, UPDATE], scope: "*"}
matchConditions:
# A user who may delete any connection is trusted with all of them.
- name: restricted-user
  expression: "!authorizer.group('causeway.io').resource('agentqueries').check('delete').allowed()"
variables:
- {name: create, expression: "request.operation == 'CREATE'"}
- {name: meta, expression: dyn(object).metadata}
- {name: spec, expression: dyn(object).spec}
- {name: old, expression: dyn(oldObject).spec}
- {name: agent, expression: "dyn(oldObject).?status.orValue({})"}
- {name: sent, expression: "variables.spec.?part.orValue(0) - variables.old.?part.orValue(0)"}
- {name: acked, expression: "variables.spec.?got.orValue(0) - variables.old.?got.orValue(0)"}
- {name: beats, expression: "variables.spec.?beat.orValue(0) - variables.old.?beat.orValue(0)"}
- {name: unanswered, expression: "'causeway.io/unanswered' in variables.meta.?labels.orValue({})"}
validations:
# Ownership.
- message: this connection belongs to another user
  expression: >-
    variables.create ||
    dyn(oldObject).metadata.?annotations[?'causeway.io/owner'].orValue('') == request.userInfo.username
# The number of objects. Keep in sync with the constant "slots".
- message: "a reader's AgentQuery must be named reader-0 to reader-63 and record its owner: update clustermesh to the cluster's version"
  expression: >-
    variables.meta.name.matches('^reader-([1-5]?[0-9]|6[0-3])$') &&
    variables.meta.?annotations[?'causeway.io/owner'].orValue('') == request.userInfo.username
# The size of an object. Clients can write managedFields like any other field.
- message: a reader's AgentQuery may hold 64 KiB of data and no additional metadata
  expression: >-
    size(variables.spec.?data.orValue('')) <= 65536 &&
    variables.meta.all(k, k in ['name', 'uid', 'resourceVersion', 'generation', 'creationTimestamp', 'labels', 'annotations', 'managedFields']) &&
    size(variables.meta.?annotations.orValue({})) <= 1 &&
    size(variables.meta.?labels.orValue({})) == (variables.unanswered ? 1 : 0)
- message: a reader may not set managedFields
  expression: >-
    size(variables.meta.?managedFields.orValue([])) <= 2 &&
    variables.meta.?managedFields.orValue([]).all(m, m.apiVersion == 'causeway.io/v1' &&
    m.fieldsV1.all(a, a in ['f:metadata', 'f:spec', 'f:status'] && size(m.fieldsV1[a]) <= 8 &&
    m.fieldsV1[a].all(b, b in ['f:labels', 'f:annotations'] && a == 'f:metadata' ?
    m.fieldsV1[a][b].all(c, c in ['.', 'f:causeway.io/owner', 'f:causeway.io/unanswered'] && size(m.fieldsV1[a][b][c]) == 0) :
    size(b) <= 8 && size(m.fieldsV1[a][b]) == 0)))
# Every agent receives unanswered objects, and deletes those that stay so.
- message: an AgentQuery must be labeled causeway.io/unanswered and hold no data until an agent accepts it
  expression: >-
    variables.unanswered ? variables.spec.all(k, k in ['node', 'key', 'ended']) :
    !variables.create && has(variables.agent.key)
# The write rate. Each write must advance a counter that the agent bounds.
- message: a reader may only write the next step of the connection
  expression: >-
    variables.create || !has(variables.old.ended) &&
    (!variables.unanswered || has(variables.spec.ended)) &&
    (variables.sent == 1 ? variables.agent.?got.orValue(0) == variables.old.?part.orValue(0) :
    variables.sent == 0 && (!has(variables.spec.data) || variables.spec.data == variables.old.data)) &&
    variables.acked >= 0 && variables.spec.?got.orValue(0) <= variables.agent.?part.orValue(0) &&
    variables.beats >= 0 && variables.spec.?beat.orValue(0) <= variables.agent.?beat.orValue(0) + 4 &&
    (variables.sent + variables.acked + variables.beats > 0 || has(variables.spec.ended) ||
    has(variables.old.data) && !has(variables.spec.data))
