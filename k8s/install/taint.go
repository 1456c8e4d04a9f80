package install

import (
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s"
)

// taintName names the objects that let an agent remove its node's startup taint.
const (
	taintName      = "causeway-agent-taint"
	taintComponent = "taint"
)

// startupTolerations are for the pods that agents wait for. They use the host
// network, so no pod policy applies to them.
var startupTolerations = []corev1.Toleration{
	{Key: k8s.TaintNotReady, Operator: corev1.TolerationOpExists},
	{Key: k8s.TaintNotReadyAutoscaler, Operator: corev1.TolerationOpExists},
	{Key: k8s.TaintCiliumNotReady, Operator: corev1.TolerationOpExists},
}

// taintObjects returns the agents' permission to patch Nodes, after the admission
// policy that limits it to removing the startup taints of their own. A cluster
// that is too old for the policy gets none of them; see isAdmission.
func (v scope) taintObjects() []runtime.Object {
	keys := list([]string{k8s.TaintNotReady, k8s.TaintNotReadyAutoscaler, k8s.TaintCiliumNotReady})
	policy := admissionObject("ValidatingAdmissionPolicy", taintName, map[string]any{
		"failurePolicy":    "Fail",
		"matchConstraints": matchNodes("UPDATE"),
		"matchConditions":  []any{celVariable("agents", isServiceAccount(v, AgentName))},
		"variables": []any{
			celVariable("before", "has(oldObject.spec.taints) ? oldObject.spec.taints : []"),
			celVariable("after", "has(object.spec.taints) ? object.spec.taints : []"),
		},
		"validations": []any{
			onlyOwnNode(),
			celValidation("variables.after.all(t, t in variables.before) && "+
				"variables.before.all(t, t in variables.after || t.key in "+keys+")",
				"a Causeway agent may remove only startup taints"),
			celValidation(changesOnly("k == 'taints'"), "a Causeway agent may change only a Node's taints"),
		},
	})
	binding := v.controllerClusterRoleBinding(taintName)
	binding.Labels, binding.Subjects[0].Name = labels(taintComponent), AgentName
	return []runtime.Object{
		policy,
		policyBinding(taintName),
		&rbacv1.ClusterRole{
			ObjectMeta: v.clusterMeta(taintName, taintComponent),
			Rules:      []rbacv1.PolicyRule{rule("", []string{"nodes"}, "patch")},
		},
		binding,
	}
}
