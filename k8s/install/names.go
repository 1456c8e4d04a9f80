package install

import (
	"net/netip"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/naming"
)

// Names of objects.
const (
	AgentName = naming.Agent    // ServiceAccount, ClusterRole, ConfigMap, DaemonSet
	StoreName = "causeway-etcd" // ServiceAccount, Role, Service, StatefulSet, PodDisruptionBudget
	// AuthorityName names the Secret that holds the cluster's CA as ca.crt and
	// ca.key.
	AuthorityName = naming.Authority
	// OptionsName names the ConfigMap that stores Options.
	OptionsName = "causeway-install"
	optionsKey  = "options.yaml"
)

const (
	// AgentContainer is the name of the agent's container.
	AgentContainer = naming.AgentContainer
	// Program is the path of the binary in the image.
	Program = "/clustermesh"
)

const (
	labelName      = "app.kubernetes.io/name"
	labelComponent = "app.kubernetes.io/component"
	labelPartOf    = "app.kubernetes.io/part-of"
)

// Values of labelComponent.
const (
	agentComponent      = "agent"
	storeComponent      = "store"
	controllerComponent = "controller"
	setupComponent      = "setup"
	undoComponent       = "undo"
)

func toStrings(prefixes []netip.Prefix) (out []string) {
	for _, p := range prefixes {
		out = append(out, p.String())
	}
	return out
}

func labels(component string) map[string]string {
	l := map[string]string{labelName: "causeway", labelPartOf: "causeway"}
	if component != "" {
		l[labelComponent] = component
	}
	return l
}

// selector finds the pods of a component.
func selector(component string) map[string]string {
	return map[string]string{labelName: "causeway", labelComponent: component}
}

// AgentLabels returns the labels that select agent pods.
func AgentLabels() map[string]string { return selector(agentComponent) }

// objectMeta returns the metadata of one of Causeway's objects. component may be empty.
func objectMeta(namespace, name, component string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: namespace, Labels: labels(component)}
}

// Names of further objects.
const (
	// ControllerName names the controller's ServiceAccount, roles and Deployment.
	ControllerName = naming.Controller
	// DNSName names the objects of the DNS server for clusterset.local.
	DNSName = "causeway-dns"
	// UIName names the objects of the shared UI.
	UIName = "causeway-ui" // also policy.UIPolicy
	// WorkloadCAName names the Secret in which the controller keeps the workload CA.
	WorkloadCAName = "causeway-workload-ca"
	// ReaderName and OperatorName are the ClusterRoles for users of "clustermesh --context".
	ReaderName   = "causeway-reader"
	OperatorName = "causeway-operator"

	// quotaName names the ResourceQuota that admits the priority classes.
	quotaName = "causeway-priorities"
	// undoName names the DaemonSet that cleans the nodes during an uninstall.
	undoName = "causeway-undo"
	// mirrorRoleName names the ClusterRole of agents that do not write through the controller.
	mirrorRoleName = "causeway-agent-mirror"
	// networkConditionName names the objects that let an agent clear the condition NetworkUnavailable.
	networkConditionName = "causeway-agent-network"
)

// Parts of the pods.
const (
	// ControllerContainer is the name of the controller's container.
	ControllerContainer = "controller"
	// ControllerSocket is the path of the admin API in that container.
	ControllerSocket = "/run/controller/admin.sock"
	// NodeCredentialsFlag is among the container's arguments if agents have no CA key.
	NodeCredentialsFlag = "--node-credentials"
	// ExternalCIDRsEnv is the default of the controller's --external-backend-cidrs. It has
	// CIDRs separated by commas, or "none".
	ExternalCIDRsEnv = "CAUSEWAY_EXTERNAL_BACKEND_CIDRS"
	// UIFlowsProxy is the UI's port for flows, as the API server's service proxy names it.
	UIFlowsProxy = "https:" + UIName + ":flows"

	// optionsVolume is the agents' volume with the ConfigMap OptionsName.
	optionsVolume = "install"
)

// ControllerLabels returns the labels that select the controller's pods.
func ControllerLabels() map[string]string { return selector(controllerComponent) }
