package identity

import "slices"

// Versions up to 0.3.0 all call themselves 0.1.0, and their nodes publish no
// version. They are told apart by features that each always announces.
const (
	firstRelease  = "0.1.0"
	secondRelease = "0.2.0"
	thirdRelease  = "0.3.0"
)

// AgentVersion returns the Causeway version that the node runs.
func (n Node) AgentVersion() string {
	switch {
	case n.Release != "":
		return n.Release
	case n.Gateways:
		return thirdRelease
	case n.Encryption != "":
		return secondRelease
	}
	return firstRelease
}

// AgentVersion returns the Causeway version of the agent that described the cluster.
func (c ClusterInfo) AgentVersion() string {
	switch {
	case c.Version != firstRelease:
		return c.Version
	case slices.Contains(c.Capabilities, CapabilityClusterDrain):
		return thirdRelease
	case slices.Contains(c.Capabilities, CapabilityAliases):
		return secondRelease
	}
	return firstRelease
}
