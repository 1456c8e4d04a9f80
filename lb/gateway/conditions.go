package gateway

import (
	"path"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/gateway/routepolicy"
)

// Condition types. Gateway API repeats them for each kind of object.
const (
	accepted         = "Accepted"
	programmed       = "Programmed"
	resolvedRefs     = "ResolvedRefs"
	conflicted       = "Conflicted"
	overlappingTLS   = "OverlappingTLSConfig"
	partiallyInvalid = "PartiallyInvalid"
	insecureFrontend = "InsecureFrontendValidationMode"
	supportedVersion = "SupportedVersion"
)

// ourConditions are removed when they no longer apply. Other types are kept.
var ourConditions = []string{
	accepted, programmed, resolvedRefs, conflicted, overlappingTLS, partiallyInvalid, insecureFrontend, supportedVersion,
	routepolicy.ConditionClosed, routepolicy.ConditionOverridden, ConditionEnforced,
}

var successMessages = map[string]string{
	accepted:     "accepted by Causeway",
	programmed:   "served by Causeway",
	resolvedRefs: "all references are resolved",
	ConditionEnforced: "enforced at the Service's addresses, and other clusters need the same kinds of control " +
		"to use its backends; pod IPs and other Services of the same pods need a network policy",
}

// maxMessage keeps a status small, whatever the object contains.
const maxMessage = 2048

// outcome returns a condition that is true unless there is a problem.
func outcome(kind string, p *problem) metav1.Condition {
	if p != nil {
		return metav1.Condition{Type: kind, Status: metav1.ConditionFalse, Reason: p.reason, Message: p.message}
	}
	reason := path.Base(kind) // A reason cannot have a domain.
	return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: reason, Message: successMessages[kind]}
}

// raised returns a condition that is true because of a problem.
func raised(kind string, p *problem) metav1.Condition {
	return metav1.Condition{Type: kind, Status: metav1.ConditionTrue, Reason: p.reason, Message: p.message}
}

// conditions returns has, which belongs to o, with ours replaced by want. It
// keeps their order, and the time of those whose status is unchanged.
func (r *run) conditions(o Object, has []metav1.Condition, want ...metav1.Condition) []metav1.Condition {
	out := slices.DeleteFunc(slices.Clone(has), func(c metav1.Condition) bool {
		return slices.Contains(ourConditions, c.Type) && meta.FindStatusCondition(want, c.Type) == nil
	})
	for _, c := range want {
		if len(c.Message) > maxMessage {
			c.Message = c.Message[:maxMessage] + "..."
		}
		// JSON would replace invalid UTF-8, and the status would never converge.
		c.Message = strings.ToValidUTF8(c.Message, "")
		c.ObservedGeneration, c.LastTransitionTime = o.GetGeneration(), metav1.NewTime(r.now.Truncate(time.Second))
		meta.SetStatusCondition(&out, c)
	}
	return out
}

// abandoned returns the conditions of an object that we served until its class
// or parent was deleted, and false for any other object.
func (r *run) abandoned(o Object, has []metav1.Condition, why string) ([]metav1.Condition, bool) {
	ours := slices.ContainsFunc(has, func(c metav1.Condition) bool {
		return (c.Type == accepted || c.Type == programmed) && c.Message == successMessages[c.Type]
	})
	if !ours {
		return nil, false
	}
	pending := func(kind string) metav1.Condition {
		return metav1.Condition{Type: kind, Status: metav1.ConditionUnknown, Reason: "Pending", Message: why}
	}
	return r.conditions(o, has, pending(accepted), pending(programmed)), true
}

// replaceOurs returns has with our entries replaced by want, up to a limit.
// Entries keep their places, so that controllers do not undo each other's order.
func replaceOurs[T any](has, want []T, limit int, ours func(T) bool, same func(a, b T) bool) []T {
	out := []T{}
	want = slices.Clone(want)
	for _, entry := range has {
		if !ours(entry) {
			out = append(out, entry)
		} else if i := slices.IndexFunc(want, func(w T) bool { return same(w, entry) }); i >= 0 {
			out = append(out, want[i])
			want = slices.Delete(want, i, i+1)
		}
	}
	return append(out, want[:max(0, min(len(want), limit-len(out)))]...)
}
