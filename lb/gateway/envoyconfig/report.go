package envoyconfig

// Verdict is what becomes of an object.
type Verdict string

const (
	// Works means that the object is served with Envoy's behavior.
	Works Verdict = "works"
	// Differs means that it is served, and that some fields are approximated.
	Differs Verdict = "differs"
	// Closed means that it is rejected and may have an access control, so its
	// Services respond with 503.
	Closed Verdict = "closed"
	// Ignored means that it has no effect: it is rejected and has no access
	// control, or it belongs to Cilium.
	Ignored Verdict = "ignored"
)

// Report is the result of translating an object.
type Report struct {
	Verdict Verdict
	// Findings has the rejected fields first.
	Findings []Finding
}

// Finding describes a field that is rejected or approximated.
type Finding struct {
	// Path is spelled as in the object, such as "spec.resources[0].address".
	Path    string
	Message string
	// Rejected is set if the field keeps the object from being served.
	Rejected bool
}

func (f Finding) String() string { return f.Path + ": " + f.Message }
