package objects

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
	"causeway/observe/api"
)

// These limits keep a status far below etcd's maximum value size.
const maxProblems, maxProblem = 32, 1024

const notTranslated = "it is stored, but no agent has translated this version yet"

// status is an etcd value under statusPrefix.
type status struct {
	// Digest identifies the version of the object that it is about.
	Digest   string   `json:"digest"`
	Problems []string `json:"problems,omitempty"`
}

func digestOf(object []byte) string {
	sum := sha256.Sum256(object)
	return hex.EncodeToString(sum[:8])
}

func encodeStatus(digest string, problems []string) []byte {
	s := status{Digest: digest}
	for _, p := range problems[:min(len(problems), maxProblems)] {
		s.Problems = append(s.Problems, fmt.Sprintf("%.*s", maxProblem, p))
	}
	value, _ := json.Marshal(s) // strings always encode
	return value
}

// problemsIn decodes a status, and reports whether it is about this version.
func problemsIn(value, object []byte) (problems []string, current bool) {
	var s status
	if json.Unmarshal(value, &s) != nil || s.Digest != digestOf(object) {
		return []string{notTranslated}, false
	}
	return s.Problems, true
}

// Problems returns the objects whose status is not OK.
func (o *Objects) Problems(ctx context.Context) (all []api.GatewayObject, err error) {
	known := o.current().objects
	if len(known) == 0 {
		return nil, nil
	}
	statuses, err := o.statuses(ctx)
	if err != nil {
		return nil, err
	}
	for id, object := range known {
		if problems, _ := problemsIn(statuses[keyOf(statusPrefix, id)], object); len(problems) > 0 {
			all = append(all, api.GatewayObject{ObjectRef: api.ObjectRef(id), Problems: problems})
		}
	}
	slices.SortFunc(all, func(a, b api.GatewayObject) int { return cmp.Compare(a.String(), b.String()) })
	return all, nil
}

func (o *Objects) statuses(ctx context.Context) (map[string][]byte, error) {
	entries, err := o.cfg.Store.List(ctx, statusPrefix)
	all := map[string][]byte{}
	for _, e := range entries {
		all[e.Key] = e.Value
	}
	return all, err
}

// anyObject has the fields of every kind that show whether it was accepted.
type anyObject struct {
	Kind string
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

// conditionProblems describes the failing conditions in an object's status.
func conditionProblems(object gateway.Object) (problems []string) {
	var o anyObject
	if text, err := json.Marshal(object); err != nil || json.Unmarshal(text, &o) != nil {
		return nil
	}

	// Conditions often repeat a message. One that a part has also counts for the whole object.
	type place struct{ where, message string }
	said := map[place]bool{}
	add := func(where string, conditions []metav1.Condition) {
		for _, c := range conditions {
			if failing(c) && !said[place{where, c.Message}] {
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
	// The translator skips objects that may belong to another controller, but
	// this cluster has no other.
	for _, ref := range o.Spec.ParentRefs {
		if !slices.ContainsFunc(o.Status.Parents, func(p gatewayv1.RouteParentStatus) bool {
			return p.ParentRef.Name == ref.Name
		}) {
			problems = append(problems, fmt.Sprintf("parent %s does not exist, or is not served", ref.Name))
		}
	}
	switch silent := len(o.Status.Conditions) == 0; {
	case strings.HasSuffix(o.Kind, "Route") && len(o.Spec.ParentRefs) == 0:
		problems = append(problems, "it has no parentRefs")
	case silent && o.Kind == "Gateway":
		problems = append(problems, fmt.Sprintf("class %q is not Causeway's: set gatewayClassName to %s",
			o.Spec.GatewayClassName, gateway.ClassName))
	case silent && o.Spec.ParentRef != nil:
		problems = append(problems, fmt.Sprintf("parent %s does not exist, or is not served", o.Spec.ParentRef.Name))
	}
	return problems
}

func failing(c metav1.Condition) bool {
	switch c.Type {
	case "Accepted", "Programmed", "ResolvedRefs", gateway.ConditionEnforced:
		return c.Status == metav1.ConditionFalse
	case "Conflicted", "PartiallyInvalid", routepolicy.ConditionClosed:
		return c.Status == metav1.ConditionTrue
	}
	return false
}
