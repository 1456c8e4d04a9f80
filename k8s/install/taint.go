package install

import (
	"fmt"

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
	validation := func(expression, message string) any {
		return map[string]any{"expression": expression, "message": message, "reason": "Forbidden"}
	}
	variable := func(name, expression string) any { return map[string]any{"name": name, "expression": expression} }
	const unchanged = "(k in object.%[1]s) == (k in oldObject.%[1]s) && " +
		"(!(k in object.%[1]s) || object.%[1]s[k] == oldObject.%[1]s[k])"
	const nodeName = "'authentication.kubernetes.io/node-name'"
	policy := admissionObject("ValidatingAdmissionPolicy", taintName, map[string]any{
		"failurePolicy": "Fail",
		// The API server's defaults are spelled out, or GitOps tools would report drift.
		"matchConstraints": map[string]any{"resourceRules": []any{map[string]any{
			"apiGroups": []any{""}, "apiVersions": []any{"v1"}, "resources": []any{"nodes"},
			"operations": []any{"UPDATE"}, "scope": "*",
		}}, "matchPolicy": "Equivalent", "namespaceSelector": map[string]any{}, "objectSelector": map[string]any{}},
		"matchConditions": []any{variable("agents",
			"request.userInfo.username == 'system:serviceaccount:"+v.namespace+":"+AgentName+"'")},
		"variables": []any{
			variable("before", "has(oldObject.spec.taints) ? oldObject.spec.taints : []"),
			variable("after", "has(object.spec.taints) ? object.spec.taints : []"),
		},
		"validations": []any{
			validation("has(request.userInfo.extra) && "+nodeName+" in request.userInfo.extra && "+
				"request.userInfo.extra["+nodeName+"] == [object.metadata.name]",
				"a Causeway agent may change only its own Node"),
			validation("variables.after.all(t, t in variables.before) && "+
				"variables.before.all(t, t in variables.after || t.key in "+keys+")",
				"a Causeway agent may remove only startup taints"),
			validation("[object.spec, oldObject.spec].all(s, s.all(k, k == 'taints' || "+
				fmt.Sprintf(unchanged, "spec")+")) && "+
				"['labels', 'annotations', 'finalizers', 'ownerReferences'].all(k, "+
				fmt.Sprintf(unchanged, "metadata")+")",
				"a Causeway agent may change only a Node's taints"),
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
