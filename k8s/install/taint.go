package install

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/boot"
	"causeway/k8s/newnodes"
)

// taintName names the objects that let an agent remove its node's startup taint.
const (
	taintName      = newnodes.AgentBinding
	taintComponent = "taint"
	// tainterName names those that let the controller taint new Nodes.
	tainterName = "causeway-controller-taint"
)

// startupTolerations are for the pods that agents wait for. They use the host
// network, so no pod policy applies to them.
var startupTolerations = []corev1.Toleration{
	{Key: boot.TaintNotReady, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintNotReadyAutoscaler, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintCiliumNotReady, Operator: corev1.TolerationOpExists},
}

// taintObjects returns the agents' permission to patch Nodes, after the admission
// policy that limits it to removing the startup taints of their own. A cluster
// that is too old for the policy gets none of them; see isAdmission.
func (v scope) taintObjects() []runtime.Object {
	keys := list([]string{boot.TaintNotReady, boot.TaintNotReadyAutoscaler, boot.TaintCiliumNotReady})
	policy := admissionObject("ValidatingAdmissionPolicy", taintName, map[string]any{
		"failurePolicy":    "Fail",
		"matchConstraints": matchNodes("UPDATE"),
		"matchConditions":  []any{celVariable("agents", isServiceAccount(v, AgentName))},
		"variables":        taintVariables(),
		"validations": []any{
			onlyOwnNode(),
			celValidation("variables.after.all(t, t in variables.before) && "+
				"variables.before.all(t, t in variables.after || t.key in "+keys+")",
				"a Causeway agent may remove only startup taints"),
			celValidation(changesOnly("k == 'taints'"), "a Causeway agent may change only a Node's taints"),
		},
	})
	binding := v.controllerClusterRoleBinding(taintName)
	binding.Labels = labels(taintComponent)
	binding.Subjects[0].Name = AgentName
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

func taintVariables() []any {
	return []any{
		celVariable("before", "has(oldObject.spec.taints) ? oldObject.spec.taints : []"),
		celVariable("after", "has(object.spec.taints) ? object.spec.taints : []"),
	}
}

// tainterObjects returns the controller's permission to patch Nodes in chained mode, after
// the admission policy that limits it to its own taint, which evicts no pod. A cluster that is
// too old for the policy gets the permission anyway: there the controller can already run any
// pod through etcd's StatefulSet; see keeperPolicy.
func (v scope) tainterObjects() []runtime.Object {
	own := fmt.Sprintf("t.key == '%s' && has(t.value) && t.value == '%s' && t.effect == '%s'",
		newnodes.Taint.Key, newnodes.Taint.Value, newnodes.Taint.Effect)
	policy := admissionObject("ValidatingAdmissionPolicy", tainterName, map[string]any{
		"failurePolicy":    "Fail",
		"matchConstraints": matchNodes("UPDATE"),
		"matchConditions":  []any{celVariable("controller", isServiceAccount(v, ControllerName))},
		"variables":        taintVariables(),
		"validations": []any{
			celValidation("(variables.before + variables.after).all(t, t in variables.before && t in variables.after || "+own+")",
				"Causeway's controller may change only its own startup taint"),
			celValidation(changesOnly("k == 'taints'"), "Causeway's controller may change only a Node's taints"),
		},
	})
	return []runtime.Object{
		policy, policyBinding(tainterName),
		v.controllerClusterRole(tainterName, []rbacv1.PolicyRule{
			rule("", []string{"nodes"}, "patch"),
			named(rule("apps", []string{"daemonsets"}, "list", "watch"), AgentName),
			named(rule(rbacv1.GroupName, []string{"clusterrolebindings"}, "list", "watch"), taintName),
		}),
		v.controllerClusterRoleBinding(tainterName),
	}
}
