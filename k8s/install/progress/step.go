// Package progress describes what the installer reports while it works.
package progress

// Outcomes for an object.
const (
	Created    = "created"
	Configured = "configured"
	Unchanged  = "unchanged"
	Deleted    = "deleted"
	Left       = "left"
	Ready      = "ready"
	Waiting    = "waiting"
)

// Step is the human-readable outcome for one object.
type Step struct {
	// Object is the kind and name, such as "DaemonSet
	// causeway-system/causeway-agent".
	Object string `json:"object"`
	Did    string `json:"did"`
	// Text holds optional details.
	Text string `json:"text,omitempty"`
}

// Outcomes of the steps that describe the cluster instead of an object.
const (
	Detected = "detected"
	Warning  = "warning"
)
