package identity

import (
	"slices"

	"causeway/internal/version"
	"causeway/lb"
)

// SharesControls reports whether the node's agent publishes and reads lb.Controls.
func (n Node) SharesControls() bool { return version.After(n.AgentVersion(), "0.5.0-0") }

// AllBypasses returns the published ones and those of the agent's version.
func (n Node) AllBypasses() []lb.Bypass {
	switch {
	case !n.ChangesPaths: // It was added in the same release as access controls.
		return []lb.Bypass{lb.BypassUnenforced}
	case !n.SharesControls():
		return []lb.Bypass{lb.BypassUnpublished}
	}
	return slices.Clone(n.Bypasses)
}
