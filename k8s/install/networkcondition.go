package install

import (
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// networkConditionName names the objects that let an agent in ModeCNI clear its
// Node's condition NetworkUnavailable.
const networkConditionName = "causeway-agent-network"

// networkConditionObjects returns the agents' permission to patch the status of
// Nodes, after the admission policy that limits it. Without the policy, an agent
// could claim any address for its node; see isAdmission.
func networkConditionObjects(v scope) []runtime.Object {
	const message = "a Causeway agent may only clear the condition NetworkUnavailable"
	policy := admissionObject("ValidatingAdmissionPolicy", networkConditionName, map[string]any{
		"failurePolicy":    "Fail",
		"matchConstraints": matchResource("nodes/status", "UPDATE"),
		"matchConditions":  []any{celVariable("agents", isServiceAccount(v, AgentName))},
		"variables": []any{
			celVariable("before", "has(oldObject.status.conditions) ? oldObject.status.conditions : []"),
			celVariable("after", "has(object.status.conditions) ? object.status.conditions : []"),
		},
		"validations": []any{
			onlyOwnNode(),
			celValidation("variables.after.all(c, c in variables.before || "+
				"c.type == 'NetworkUnavailable' && c.status == 'False')", message),
			celValidation("variables.before.all(c, c in variables.after || c.type == 'NetworkUnavailable')", message),
			celValidation("[object.status, oldObject.status].all(s, s.all(k, k == 'conditions' || "+
				fieldUnchanged("status")+"))", message),
			// The status subresource also accepts changes to labels and annotations.
			celValidation(changesOnly("false"), message),
		},
	})

	role := &rbacv1.ClusterRole{
		ObjectMeta: v.clusterMeta(networkConditionName, taintComponent),
		Rules:      []rbacv1.PolicyRule{rule("", []string{"nodes/status"}, "patch")},
	}
	binding := v.controllerClusterRoleBinding(networkConditionName)
	binding.Labels = labels(taintComponent)
	binding.Subjects[0].Name = AgentName
	return []runtime.Object{policy, policyBinding(networkConditionName), role, binding}
}
