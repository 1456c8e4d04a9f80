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
	// Warns is true if Text is a warning, although Did is another outcome.
	Warns bool `json:"-"`
}

// LeftWithWarning returns the step for an object that is not as the user has asked.
func LeftWithWarning(object, warning string) Step {
	return Step{Object: object, Did: Left, Text: "warning: " + warning, Warns: true}
}

// Outcomes of the steps that describe the cluster instead of an object.
const (
	Detected = "detected"
	Warning  = "warning"
)
