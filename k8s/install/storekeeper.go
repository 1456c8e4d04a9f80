package install

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
)

// This file has the objects with which the controller looks after etcd; see package
// etcdkeeper.

// keeperName names the roles, bindings and admission policy for that.
const keeperName = StoreName + "-keeper"

var (
	keeperEnv  = corev1.EnvVar{Name: etcdkeeper.Env, Value: etcdkeeper.StateName}
	membersEnv = corev1.EnvVar{Name: "MEMBERS", ValueFrom: &corev1.EnvVarSource{
		ConfigMapKeyRef: &corev1.ConfigMapKeySelector{
			Name: etcdkeeper.StateName, Key: etcdkeeper.MembersKey,
		},
	}}
)

func (c *apiClient) keeper(namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(c.Dynamic, namespace)
}

// storeSpec is the template "causeway.storeSpec" of the chart.
func (o *Options) storeSpec() etcdkeeper.Spec {
	ports := o.Ports.WithDefaults()
	members := o.Members
	if o.growsStore {
		members = 0
	}

	return etcdkeeper.Spec{
		Members: members, Nodes: append([]string{}, o.StoreNodes...), Token: o.StoreToken,
		OnNodes:    len(o.StoreNodes) > 0 || (o.Mode == ModeCNI && o.StorageClass == ""),
		ClientPort: int(ports.EtcdClient), PeerPort: int(ports.EtcdPeer),
	}
}

func (v values) storeSpecObject() *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: v.meta(etcdkeeper.SpecName, storeComponent),
		Data:       map[string]string{etcdkeeper.SpecKey: v.storeSpec},
	}
}

func claimNames() (names []string) {
	for i := range plan.MaxSlots {
		names = append(names, plan.ClaimName(i))
	}
	return names
}

// keeperObjects returns the controller's permissions for etcd, and the agents' for
// its report. The policy comes first, because it confines the roles.
func (v scope) keeperObjects() []runtime.Object {
	core := func(resource string, verbs ...string) rbacv1.PolicyRule {
		return rule("", []string{resource}, verbs...)
	}
	all := []runtime.Object{
		v.keeperPolicy(), policyBinding(keeperName),
		v.controllerClusterRole(keeperName, []rbacv1.PolicyRule{
			core("persistentvolumes", "get", "list", "watch", "create", "patch", "delete"),
			// Which nodes autoscalers would remove.
			core("pods", "list"), named(core("configmaps", "get"), etcdkeeper.AutoscalerStatus),
			rule("karpenter.sh", []string{"nodeclaims"}, "list"),
		}),
		v.controllerClusterRoleBinding(keeperName),
	}
	all = append(all, v.grant(keeperName, ControllerName,
		named(core("configmaps", "get", "watch"), etcdkeeper.SpecName),
		named(core("configmaps", "watch", "create", "patch"), etcdkeeper.StateName),
		named(core("secrets", "watch", "create", "patch"), AuthorityName),
		named(rule("apps", []string{"statefulsets"}, "get", "watch", "patch"), StoreName),
		named(core("pods", "patch", "delete"), memberNames()...),
		core("persistentvolumeclaims", "list", "watch"),
		named(core("persistentvolumeclaims", "delete"), claimNames()...),
	)...)
	readState := named(core("configmaps", "get"), etcdkeeper.StateName)
	return append(all, v.grant(etcdkeeper.StateName, AgentName, readState)...)
}

// keeperPolicy limits the controller where RBAC cannot. Otherwise it could run any
// code on a node through the StatefulSet, or delete other applications' volumes.
func (v scope) keeperPolicy() runtime.Object {
	match := func(group string, resources ...any) any {
		return map[string]any{
			"apiGroups": []any{group}, "apiVersions": []any{"v1"}, "resources": resources, "scope": "*",
			"operations": []any{"CREATE", "UPDATE", "DELETE"},
		}
	}
	require := func(resource, expression, message string) any {
		return map[string]any{
			"expression": fmt.Sprintf("request.resource.resource != '%s' || %s", resource, expression),
			"message":    "Causeway's controller " + message,
		}
	}
	volume := fmt.Sprintf("[object, oldObject].all(v, v == null || has(v.spec.claimRef) && "+
		"v.spec.claimRef.namespace == '%s' && v.spec.claimRef.name.startsWith('data-%s-')) && "+
		"(oldObject != null || has(object.spec.hostPath) && object.spec.hostPath.path.startsWith('%s/'))",
		v.namespace, StoreName, plan.DataRoot)
	return admissionObject("ValidatingAdmissionPolicy", keeperName, map[string]any{
		"failurePolicy": "Fail",
		"matchConstraints": map[string]any{
			"matchPolicy": "Equivalent", "namespaceSelector": map[string]any{}, "objectSelector": map[string]any{},
			"resourceRules": []any{match("", "persistentvolumes", "pods", "secrets"), match("apps", "statefulsets")},
		},
		"matchConditions": []any{map[string]any{
			"name": "controller",
			"expression": fmt.Sprintf("request.userInfo.username == 'system:serviceaccount:%s:%s'",
				v.namespace, ControllerName),
		}},
		"validations": []any{
			require("persistentvolumes", volume, "may only manage etcd's volumes"),
			require("statefulsets", "object.spec.template == oldObject.spec.template", "may only scale etcd"),
			require("pods", "object == null || object.spec == oldObject.spec", "may not change a pod's spec"),
			require("secrets", fmt.Sprintf("request.name != '%s' || oldObject == null && object.type == 'Opaque'",
				AuthorityName), "may only restore a deleted CA"),
		},
	})
}
