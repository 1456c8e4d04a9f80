package api

// Mismatch is a difference between clusters that keeps a Service's clients from
// its backends.
type Mismatch struct {
	// ID is one of the Mismatch constants, and Message includes the fix.
	ID      string `json:"id"`
	Message string `json:"message"`
	// Failing means that the reporting cluster's clients have no backend at all.
	// Otherwise only some ports, or only other clusters' clients, are affected.
	Failing bool `json:"failing,omitempty"`
}

// IDs of mismatches. They are also causes of "clustermesh troubleshoot".
const (
	MismatchNotGlobal   = "not-global"
	MismatchNotShared   = "not-shared"
	MismatchNotExported = "not-exported"
	MismatchScope       = "out-of-scope"
	MismatchPorts       = "ports-differ"
	MismatchNamespace   = "namespace-differs"
	MismatchIPFamily    = "ip-family-differs"
)
