// Package gatewaycheck predicts what Causeway would do with existing Ingresses, Gateways,
// routes and Envoy configurations, for "clustermesh gateway check".
//
// [Files] and [Cluster] collect the objects, and run the controller's translator on
// them as if every class were Causeway's. Nothing is written. A report never has
// the content of a Secret, or a value from ingress-nginx's ConfigMap.
//
// This package is not a stable API.
package gatewaycheck

import (
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

// Verdict is what would become of an object.
type Verdict = precheck.Verdict

// The verdicts that an object can get.
const (
	Works   = precheck.Works
	Differs = precheck.Differs
	Ignored = precheck.Ignored
	Closed  = precheck.Closed
	Exposed = precheck.Exposed
)

// Verdicts lists them from the best to the worst.
var Verdicts = []Verdict{Works, Differs, Ignored, Closed, Exposed}

// Report is the result of a check.
//
// Its verdicts on network policies cover only local backends. In an installed cluster, "gateway
// explain" evaluates up to 8 endpoints of a backend in each cluster.
type Report struct {
	Objects []Object `json:"objects"`
	// Summary counts the objects by their verdict.
	Summary map[Verdict]int `json:"summary"`
	// Settings are those of ingress-nginx's ConfigMaps that need a replacement.
	Settings []Setting `json:"settings,omitempty"`
	// Grants would permit the references to other namespaces.
	Grants []gatewayv1.ReferenceGrant `json:"grants,omitempty"`
	// Notes say what else the check has assumed, or could not see.
	Notes []string `json:"notes,omitempty"`
	// Errors name the input that could not be checked.
	Errors []string `json:"errors,omitempty"`
}

// Object is the outcome for an Ingress, a Gateway, a route or an Envoy configuration, or for
// a policy or ConfigMap with a finding.
type Object struct {
	routing.ID
	// Class is the present class of an Ingress or a Gateway.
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
// must not differ either. Having checked nothing is no pass.
func (r *Report) Passed(strict bool) bool {
	// The objects that Cilium generates are ignored without such a finding.
	fails := func(f Finding) bool { return f.Verdict.Fails(strict) }
	for _, o := range r.Objects {
		if (o.Verdict != Ignored && o.Verdict.Fails(strict)) || slices.ContainsFunc(o.Findings, fails) {
			return false
		}
	}
	return len(r.Errors) == 0 && len(r.Objects) > 0
}
