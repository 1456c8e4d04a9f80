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

// ReasonNotRemoved marks the Events about nodes that an uninstall could not clean.
const ReasonNotRemoved = "CausewayNotRemoved"
