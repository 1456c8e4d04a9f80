package install

import (
	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/k8s/relay"
)

// Constants that the CLI needs to reach the CA holder in the controller.
const (
	// ControllerContainer is the name of the controller's container.
	ControllerContainer = "controller"
	// ControllerSocket is the path of the admin API in that container.
	ControllerSocket = healthDir + "/admin.sock"
	// NodeCredentialsFlag is among the container's arguments if agents have no CA key.
	NodeCredentialsFlag = "--node-credentials"
)

// ControllerLabels returns the labels that select the controller's pods.
func ControllerLabels() map[string]string { return selector(controllerComponent) }

// holderRules lets the controller answer operators who may not exec.
func holderRules() []rbacv1.PolicyRule {
	kind := string(relay.ControllerCommands)
	return []rbacv1.PolicyRule{
		rule(relay.Group, []string{kind}, "list", "watch", "delete"),
		rule(relay.Group, []string{kind + "/status"}, "update", "patch"),
		named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"), kind+"."+relay.Group),
	}
}

// operatorRules lets the CLI find out whether the controller holds the CA. It
// must not ask an agent, which could lie to get a token.
func operatorRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		rule(relay.Group, []string{string(relay.ControllerCommands)}, "create", "get", "list", "watch",
			"patch", "delete"),
		named(rule("apps", []string{"deployments"}, "list"), ControllerName),
	}
}
