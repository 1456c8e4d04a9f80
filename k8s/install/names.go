package install

import "causeway/k8s/install/internal/naming"

// DefaultNamespace holds an installation unless the user chooses another.
const DefaultNamespace = naming.DefaultNamespace

// Names of objects.
const (
	AgentName = naming.Agent // ServiceAccount, ClusterRole, ConfigMap, DaemonSet
	StoreName = naming.Store // ServiceAccount, Role, Service, StatefulSet, PodDisruptionBudget
	// AuthorityName names the Secret that holds the cluster's CA as ca.crt and
	// ca.key.
	AuthorityName = naming.Authority
	// OptionsName names the ConfigMap that stores Options.
	OptionsName = naming.Options
)

const (
	// AgentContainer is the name of the agent's container.
	AgentContainer = naming.AgentContainer
	// Program is the path of the binary in the image.
	Program = "/clustermesh"
)

// AgentLabels returns the labels that select agent pods.
func AgentLabels() map[string]string { return naming.Selector(naming.AgentComponent) }

// Names of further objects.
const (
	// ControllerName names the controller's ServiceAccount, roles and Deployment.
	ControllerName = naming.Controller
	// DNSName names the objects of the DNS server for clusterset.local.
	DNSName = "causeway-dns"
	// UIName names the objects of the shared UI.
	UIName = naming.UI
	// WorkloadCAName names the Secret in which the controller keeps the workload CA.
	WorkloadCAName = naming.WorkloadCA
	// ReaderName and OperatorName are the ClusterRoles for users of "clustermesh --context".
	ReaderName   = naming.Reader
	OperatorName = "causeway-operator"

	// mirrorRoleName names the ClusterRole of agents that do not write through the controller.
	mirrorRoleName = "causeway-agent-mirror"
)

// Parts of the pods.
const (
	// ControllerContainer is the name of the controller's container.
	ControllerContainer = "controller"
	// ControllerSocket is the path of the admin API in that container.
	ControllerSocket = "/run/controller/admin.sock"
	// NodeCredentialsFlag is among the container's arguments if agents have no CA key.
	NodeCredentialsFlag = naming.NodeCredentialsFlag
	// ExternalCIDRsEnv is the default of the controller's --external-backend-cidrs. It has
	// CIDRs separated by commas, or "none".
	ExternalCIDRsEnv = "CAUSEWAY_EXTERNAL_BACKEND_CIDRS"
	// UIFlowsProxy is the UI's port for flows, as the API server's service proxy names it.
	UIFlowsProxy = "https:" + UIName + ":flows"

	// optionsVolume is the agents' volume with the ConfigMap OptionsName.
	optionsVolume = "install"
)

// ControllerLabels returns the labels that select the controller's pods.
func ControllerLabels() map[string]string { return naming.Selector(naming.ControllerComponent) }
