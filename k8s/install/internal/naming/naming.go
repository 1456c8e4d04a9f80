// Package naming has the names that package install shares with its internal
// packages. Installed clusters depend on them, so they must not change.
package naming

// Networking modes.
const (
	ModeCNI     = "cni"
	ModeChained = "chained"
)

// DefaultNamespace holds an installation unless the user chooses another.
const DefaultNamespace = "causeway-system"

// Names of objects.
const (
	Agent      = "causeway-agent"
	Controller = "causeway-controller"
	Authority  = "causeway-authority"
	Options    = "causeway-install"
	WorkloadCA = "causeway-workload-ca"
	Store      = "causeway-etcd"
	Reader     = "causeway-reader"
	UI         = "causeway-ui" // also policy.UIPolicy

	// Quota names the ResourceQuota that admits the priority classes.
	Quota = "causeway-priorities"
	// Undo names the DaemonSet that cleans the nodes during an uninstall.
	Undo = "causeway-undo"
	// NetworkCondition names the objects that let an agent clear the condition NetworkUnavailable.
	NetworkCondition = "causeway-agent-network"
)

// Keys of the Secret Authority.
const (
	AuthorityCert = "ca.crt"
	AuthorityKey  = "ca.key"
)

// Parts of the agents' pods.
const (
	AgentContainer = "agent"
	// PrepareContainer is the init container.
	PrepareContainer = "prepare"
	// BinVolume and ConfVolume have the container runtime's CNI directories.
	BinVolume  = "cni-bin"
	ConfVolume = "cni-conf"
	// ConfigDir is where the agent's configuration is mounted.
	ConfigDir = "/etc/causeway"
)

// Parts of other pods.
const (
	// NodeCredentialsFlag is an argument of etcd and the controller if agents have no CA key.
	NodeCredentialsFlag = "--node-credentials"
	// EnvRuntime tells an uninstall's pods the name of the nodes' container runtime.
	EnvRuntime = "CAUSEWAY_RUNTIME"
)

// AnnotationRestartedAt is the pod template annotation that "kubectl rollout restart" sets.
const AnnotationRestartedAt = "kubectl.kubernetes.io/restartedAt"

// AnnotationPurged on the kube-system Namespace records when a ModeCNI
// installation was purged. Older pods may still have their network from it.
const AnnotationPurged = "causeway.io/purged"

// ReasonNotRemoved marks the Events about nodes that an uninstall could not clean.
const ReasonNotRemoved = "CausewayNotRemoved"
