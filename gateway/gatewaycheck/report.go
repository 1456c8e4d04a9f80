// Package gatewaycheck predicts what Causeway would do with existing Ingresses and
// Envoy configurations, for "clustermesh gateway check".
//
// [Files] and [Cluster] collect the objects, and run the controller's translator on
// them as if every class were Causeway's. Nothing is written. A report never has
// the content of a Secret, or a value from ingress-nginx's ConfigMap.
//
// This package is not a stable API.
package gatewaycheck

import (
	"slices"

	"causeway/internal/routing"
)

// Verdict is what would become of an object.
type Verdict string

// The verdicts, from the best to the worst.
const (
	// Works means that no setting is lost.
	Works Verdict = "works"
	// Differs means that the object is served, and that a setting is lost or
	// approximated.
	Differs Verdict = "differs"
	// Ignored means that an Envoy configuration has no effect.
	Ignored Verdict = "ignored"
	// Closed means that some or all requests fail.
	Closed Verdict = "closed"
	// Exposed means that an Ingress is served without an access control that it has
	// from ingress-nginx's ConfigMap.
	Exposed Verdict = "exposed"
)

// Verdicts lists them from the best to the worst.
var Verdicts = []Verdict{Works, Differs, Ignored, Closed, Exposed}

// Report is the result of a check.
type Report struct {
	Objects []Object `json:"objects"`
	// Summary counts the objects by their verdict.
	Summary map[Verdict]int `json:"summary"`
	// Settings are those of ingress-nginx's ConfigMaps that need a replacement.
	Settings []Setting `json:"settings,omitempty"`
	// Notes say what else the check has assumed, or could not see.
	Notes []string `json:"notes,omitempty"`
	// Errors name the input that could not be checked.
	Errors []string `json:"errors,omitempty"`
}

// Object is the outcome for an Ingress or an Envoy configuration.
type Object struct {
	routing.ID
	// Class is an Ingress's present class.
	Class string `json:"class,omitempty"`
	// Source is "FILE:LINE", if the object is from a file.
	Source  string  `json:"source,omitempty"`
	Verdict Verdict `json:"verdict"`
	// Findings has the worst first.
	Findings []Finding `json:"findings,omitempty"`
	// Assumed has the objects that it refers to, and that were taken to be valid.
	Assumed []routing.ID `json:"assumed,omitempty"`
}

// Finding is one reason for a verdict. Its message names the replacement.
type Finding struct {
	Verdict Verdict `json:"verdict"`
	// Reason is that of an Ingress's Event, and Field the path of a field in an Envoy
	// configuration.
	Reason  string `json:"reason,omitempty"`
	Field   string `json:"field,omitempty"`
	Message string `json:"message"`
}

// Setting is an entry of ingress-nginx's ConfigMap, which Causeway does not read.
type Setting struct {
	ConfigMap routing.ID `json:"configMap"`
	Key       string     `json:"key"`
	// Protects is set if it keeps requests from backends.
	Protects    bool   `json:"protects"`
	Replacement string `json:"replacement"`
}

// Passed reports whether all objects can be moved as they are. With strict, they
// must not differ either.
func (r *Report) Passed(strict bool) bool {
	// The objects that Cilium generates are ignored without such a finding.
	rejected := func(f Finding) bool { return f.Verdict == Ignored }
	for _, o := range r.Objects {
		switch {
		case o.Verdict == Closed, o.Verdict == Exposed, o.Verdict == Differs && strict,
			slices.ContainsFunc(o.Findings, rejected):
			return false
		}
	}
	return len(r.Errors) == 0
}
