package identity

// Bypass is a way in which a node's clients can avoid Services' access controls.
type Bypass string

const (
	// BypassSidecars means that a pod's own proxy may connect to backends directly.
	BypassSidecars Bypass = "sidecars"
	// BypassFailure means that the agent could not block kube-proxy, or reset the
	// connections from before a control.
	BypassFailure Bypass = "failure"
	// BypassUnsupported means that the agent is too old to be relied on. It follows
	// from the node's version, and is never published.
	BypassUnsupported Bypass = "unsupported"
)
