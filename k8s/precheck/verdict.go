// Package precheck has what "gateway check" and "migrate check" share: their
// verdicts, and the printing of manifests.
package precheck

import "slices"

// Verdict is what would become of an object or a cluster.
type Verdict string

// The verdicts, from the best to the worst.
const (
	// Works means that no setting is lost.
	Works Verdict = "works"
	// Differs means that a setting is lost or approximated.
	Differs Verdict = "differs"
	// Ignored means that a whole object has no effect.
	Ignored Verdict = "ignored"
	// Closed means that some or all requests fail.
	Closed Verdict = "closed"
	// Exposed means that a protection is lost.
	Exposed Verdict = "exposed"
	// Blocked means that Causeway cannot be installed, or lacks a feature in use.
	Blocked Verdict = "blocked"
	// Unknown means that input which could change the verdict was not read.
	Unknown Verdict = "unknown"
)

// Rank is higher for a worse verdict.
func (v Verdict) Rank() int {
	return slices.Index([]Verdict{Works, Differs, Ignored, Closed, Exposed, Blocked, Unknown}, v)
}

// Fails reports whether a finding with this verdict fails a check.
func (v Verdict) Fails(strict bool) bool {
	return v.Rank() > Differs.Rank() || (strict && v == Differs)
}
