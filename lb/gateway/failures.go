package gateway

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
)

// anyStatus has the fields of every kind that show whether it was accepted.
type anyStatus struct {
	Spec struct {
		ParentRefs       []gatewayv1.ParentReference
		GatewayClassName string
		ParentRef        *gatewayv1.ParentGatewayReference
	}
	Status struct {
		Conditions []metav1.Condition
		Listeners  []struct {
			Name       string
			Conditions []metav1.Condition
		}
		Parents   []gatewayv1.RouteParentStatus
		Ancestors []gatewayv1.PolicyAncestorStatus
	}
}

// Failures describes the failing conditions that the translator has given an object, except for
// those of some types. It assumes that the cluster has no other controller.
func Failures(object Object, except ...string) (problems []string) {
	var o anyStatus
	if text, err := json.Marshal(object); err != nil || json.Unmarshal(text, &o) != nil {
		return nil
	}

	o.Status.Parents = slices.DeleteFunc(o.Status.Parents, func(p gatewayv1.RouteParentStatus) bool {
		return p.ControllerName != ControllerName
	})
	o.Status.Ancestors = slices.DeleteFunc(o.Status.Ancestors, func(a gatewayv1.PolicyAncestorStatus) bool {
		return a.ControllerName != ControllerName
	})

	// Conditions often repeat a message. One that a part has also counts for the whole object.
	type place struct{ where, message string }
	said := map[place]bool{}
	add := func(where string, conditions []metav1.Condition) {
		for _, c := range conditions {
			if isFailing(c) && !slices.Contains(except, c.Type) && !said[place{where, c.Message}] {
				said[place{where, c.Message}] = true
				said[place{"", c.Message}] = true
				problems = append(problems, where+c.Reason+": "+c.Message)
			}
		}
	}
	add("", o.Status.Conditions)
	for _, l := range o.Status.Listeners {
		add("listener "+l.Name+": ", l.Conditions)
	}
	for _, p := range o.Status.Parents {
		add("parent "+string(p.ParentRef.Name)+": ", p.Conditions)
	}
	for _, a := range o.Status.Ancestors {
		add("", a.Conditions)
	}

	// The translator skips objects that may belong to another controller.
	for _, ref := range o.Spec.ParentRefs {
		if !slices.ContainsFunc(o.Status.Parents, func(p gatewayv1.RouteParentStatus) bool {
			return p.ParentRef.Name == ref.Name
		}) {
			problems = append(problems, fmt.Sprintf("parent %s does not exist, or is not served", ref.Name))
		}
	}

	kind := reflect.TypeOf(object).Elem().Name()
	switch silent := len(o.Status.Conditions) == 0; {
	case strings.HasSuffix(kind, "Route") && len(o.Spec.ParentRefs) == 0:
		problems = append(problems, "it has no parentRefs")
	case silent && kind == "Gateway":
		problems = append(problems, fmt.Sprintf("class %q is not Causeway's: set gatewayClassName to %s",
			o.Spec.GatewayClassName, ClassName))
	case silent && o.Spec.ParentRef != nil:
		problems = append(problems, fmt.Sprintf("parent %s does not exist, or is not served", o.Spec.ParentRef.Name))
	}
	return problems
}

func isFailing(c metav1.Condition) bool {
	switch c.Type {
	case "Accepted", "Programmed", "ResolvedRefs", ConditionEnforced:
		return c.Status == metav1.ConditionFalse
	case "Conflicted", "PartiallyInvalid", routepolicy.ConditionClosed:
		return c.Status == metav1.ConditionTrue
	}
	return false
}
