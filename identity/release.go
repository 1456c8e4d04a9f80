package identity

import (
	"cmp"

	"causeway/internal/version"
)

// AgentVersion returns the Causeway version that the node runs, for display.
func (n Node) AgentVersion() string { return cmp.Or(n.Release, "unknown") }

// IsSupported reports whether the node's agent is recent enough to work with this
// program. Nothing is known about what any other node enforces.
func (n Node) IsSupported() bool { return version.IsSupported(n.Release) }

// AllBypasses returns the ways in which the node's clients can avoid access controls.
func (n Node) AllBypasses() []Bypass {
	if !n.IsSupported() {
		return []Bypass{BypassUnsupported}
	}
	return n.Bypasses
}
