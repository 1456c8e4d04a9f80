package gateway

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/internal/envoy"
	"causeway/lb/routing"
)

// Reasons of an Envoy configuration's conditions and Events.
const (
	reasonEnvoyRejected     = "Rejected"
	reasonEnvoyClosed       = "Closed"
	reasonEnvoyApproximated = "Approximated"
	reasonEnvoyUnresolved   = "InvalidReference"
	reasonEnvoyNoService    = "NoService"
	reasonGeneratedByCilium = "GeneratedByCilium"
)

var envoyReports = newTopic[envoyconfig.Report]("Envoy reports")

// EnvoyReport returns what became of a CiliumEnvoyConfig or
// CiliumClusterwideEnvoyConfig at the last Flush, or false for an unknown ID.
func (t *Translator) EnvoyReport(id routing.ID) (envoyconfig.Report, bool) {
	report, ok := t.cells[key{of: envoyReports, id: id}].first().(envoyconfig.Report)
	return report, ok
}

// envoyOutcome is a translation, and what has become of its ports.
type envoyOutcome struct {
	envoy.Result
	served, closed int // ports
	conflicts      []envoyconfig.Finding
	// rows are those of the ports that are served.
	rows []*routing.Route
}

// report says the same in conditions, Events and a report. Cilium's own CRD
// has no status, so the Events must be complete.
func (out envoyOutcome) report(r *run, o Object) {
	bypasses, imports := out.otherWaysIn(r)
	approximated := slices.Concat(out.Approximated, imports)
	warn := func(reason, effect string, findings []envoyconfig.Finding) *problem {
		var messages []string
		for _, f := range findings {
			if f.Message != unconfirmed {
				r.warn(o, reason, "%s%s", effect, f)
			}
			messages = append(messages, f.String())
		}
		if messages == nil {
			return nil
		}
		return &problem{reason, effect + strings.Join(messages, "; ")}
	}
	report := envoyconfig.Report{
		Verdict:  envoyconfig.Works,
		Findings: slices.Concat(out.Rejected, out.conflicts, out.Unresolved, bypasses, approximated),
	}
	var rejected *problem
	if out.Guards && len(out.Targets) > 0 && out.served == 0 {
		rejected = warn(reasonEnvoyClosed, "its Services respond with 503, because it is rejected and may have "+
			"an access control, TLS or protected headers: ", out.Rejected)
	} else {
		rejected = warn(reasonEnvoyRejected, "it is not served: ", out.Rejected)
	}
	conflict := warn(conflicted, "", out.conflicts)
	unresolved := warn(reasonEnvoyUnresolved, "", out.Unresolved)
	bypass := warn(ReasonBypass, "", bypasses)
	differences := warn(reasonEnvoyApproximated, "", approximated)
	switch {
	case out.closed > 0 || (rejected != nil && rejected.reason == reasonEnvoyClosed):
		report.Verdict = envoyconfig.Closed
	case out.served == 0:
		report.Verdict = envoyconfig.Ignored
	case len(report.Findings) > 0:
		report.Verdict = envoyconfig.Differs
	}
	envoyReports.publish(r, idOf(o), "", report)

	switch {
	case rejected != nil || out.served > 0:
	case conflict != nil:
		rejected = conflict
	default:
		rejected = &problem{reasonEnvoyNoService, "none of spec.services can be redirected: see ResolvedRefs"}
	}
	conditions := []metav1.Condition{outcome(accepted, rejected)}
	if rejected == nil && differences != nil {
		conditions[0] = raised(accepted, differences)
	}
	// A rejected object's references may not all have been followed.
	if len(out.Rejected) == 0 || unresolved != nil {
		conditions = append(conditions, outcome(resolvedRefs, unresolved))
	}
	if conflict != nil {
		conditions = append(conditions, raised(conflicted, conflict))
	}
	if bypass != nil {
		conditions = append(conditions, outcome(ConditionEnforced, bypass))
	}
	r.envoyStatus(o, conditions...)
}

// otherWaysIn finds where clients can get around an object's access controls, and
// the ServiceImports that agents close so that they cannot.
func (out envoyOutcome) otherWaysIn(r *run) (bypasses, imports []envoyconfig.Finding) {
	if !out.Guards {
		return nil, nil
	}
	for _, target := range out.Targets {
		name := target.Service
		if ways := joinWays(r.bypassOf(serviceID(name), out.rows...), r.bypassOfRules(target.ServicePort)); ways != "" {
			bypasses = append(bypasses, envoyconfig.Finding{Path: target.Path, Message: ways})
		}
		if _, exists := serviceImports.get(r, name.Namespace, name.Name); exists {
			imports = append(imports, envoyconfig.Finding{
				Path: target.Path, Message: "the ServiceImport of that name is closed where it would reach the same " +
					"pods without the access control: use a RoutePolicy to cover both",
			})
		}
	}
	return slices.Compact(bypasses), slices.Compact(imports)
}

func (r *run) envoyStatus(o Object, want ...metav1.Condition) {
	has := envoyconfig.Fields(o).Status.Conditions
	if conditions := r.conditions(o, has, want...); !equality.Semantic.DeepEqual(conditions, has) {
		o = o.DeepCopyObject().(Object)
		envoyconfig.Fields(o).Status.Conditions = conditions
		r.status(o)
	}
}
