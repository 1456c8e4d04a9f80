package install

import (
	"slices"
	"strconv"

	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/relay"
)

// ClusterRoles for users of "clustermesh --context". Readers have read-only access,
// and operators can also make changes. Neither can run commands on a node.
const (
	ReaderName   = "causeway-reader"
	OperatorName = "causeway-operator"
)

func (v scope) userClusterRole(name string, allowed ...relay.Kind) *rbacv1.ClusterRole {
	rule := rbacv1.PolicyRule{
		APIGroups: []string{relay.Group}, Verbs: []string{"create", "get", "list", "watch", "patch"},
	}
	if name == OperatorName {
		// This verb also exempts a user from readerPolicy.
		rule.Verbs = append(rule.Verbs, "delete")
	}
	for _, kind := range allowed {
		rule.Resources = append(rule.Resources, string(kind))
	}
	rules := []rbacv1.PolicyRule{rule}
	if name == OperatorName {
		rules = append(rules, operatorRules()...)
	}
	return &rbacv1.ClusterRole{ObjectMeta: v.clusterMeta(name, ""), Rules: rules}
}

// AgentRules returns the agent's minimal cluster-wide RBAC rules.
// TestKubernetesInstall verifies that agents use every rule and are never
// denied.
func AgentRules() []rbacv1.PolicyRule {
	watched := kinds.For(kinds.Agent)
	relayed := kinds.For(kinds.Relay)
	// No Leases: the leader is elected in Causeway's own etcd, which works
	// without the API server. No Secrets, and no way to run a pod: either
	// would give an agent the CA key.
	return slices.Concat(watchRules(kinds.Agent, watched.In("", "discovery.k8s.io")), []rbacv1.PolicyRule{
		// nodeinfo.go reads the agent's address and pod CIDRs from its Node,
		// resolver.go reads etcd's addresses from its pods, and
		// Source.Multicluster reads a Service before writing it.
		{APIGroups: []string{""}, Resources: []string{"nodes", "pods", "services"}, Verbs: []string{"get"}},
		// Problems with a Service are reported as Events on it.
		{APIGroups: []string{""}, Resources: []string{"events"}, Verbs: []string{"create"}},
		// Source.Multicluster, on the leader agent. For its other writes, see mirrorRules.
		rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources(""), "list", "watch"),
		rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources("/status"), "patch"),
	}, watchRules(kinds.Agent, watched.NotIn("", "discovery.k8s.io")), []rbacv1.PolicyRule{
		// relay.Server: connections from users who may not exec.
		rule(relay.Group, relayed.Resources(""), "list", "watch", "delete"),
		rule(relay.Group, relayed.Resources("/status"), "update", "patch"),
	}, crdRules(kinds.For(kinds.Agent|kinds.MCS|kinds.Relay)), pluginPolicyRules())
}

func (v scope) agentClusterRole() *rbacv1.ClusterRole {
	return &rbacv1.ClusterRole{ObjectMeta: v.clusterMeta(AgentName, agentComponent), Rules: AgentRules()}
}

func (v scope) agentClusterRoleBinding() *rbacv1.ClusterRoleBinding {
	return &rbacv1.ClusterRoleBinding{
		ObjectMeta: v.clusterMeta(AgentName, agentComponent),
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: AgentName},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: AgentName, Namespace: v.namespace}},
	}
}

// storeRole lets etcd members resolve each other (resolver.go), and read the list
// of members. Of all pods, it grants access only to theirs.
func (v scope) storeRole() *rbacv1.Role {
	var members []string
	for i := range 5 {
		members = append(members, StoreName+"-"+strconv.Itoa(i))
	}
	return &rbacv1.Role{
		ObjectMeta: v.meta(StoreName, storeComponent),
		Rules: []rbacv1.PolicyRule{
			{APIGroups: []string{""}, Resources: []string{"pods"}, ResourceNames: members, Verbs: []string{"get"}},
			named(rule("", []string{"configmaps"}, "get"), etcdkeeper.StateName),
		},
	}
}

func (v scope) storeRoleBinding() *rbacv1.RoleBinding {
	return &rbacv1.RoleBinding{
		ObjectMeta: v.meta(StoreName, storeComponent),
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: StoreName},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: StoreName, Namespace: v.namespace}},
	}
}
