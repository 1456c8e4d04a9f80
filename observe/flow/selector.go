package flow

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
)

// selector is a Kubernetes label selector. As in Hubble, a key may have the
// prefix "k8s:" or "any:", and "reserved:NAME" is a reserved identity's label.
type selector []requirement

type requirement struct {
	key string
	// holds gets the label's value, and whether the label exists.
	holds func(value string, exists bool) bool
}

// clusterLabel is the label by which Cilium's selectors name a cluster.
const clusterLabel = "io.cilium.k8s.policy.cluster"

const (
	keySyntax   = `((?:(?:k8s|any|reserved):)?[0-9A-Za-z][-_./0-9A-Za-z]*)`
	valueSyntax = `[-_.0-9A-Za-z]*`
)

// requirementSyntax matches the first requirement and the comma after it.
var requirementSyntax = regexp.MustCompile(`^\s*(!?)\s*` + keySyntax +
	`(?:\s*(==|!=|=|<|>)\s*(` + valueSyntax + `)|\s+(in|notin)\s*\(((?:\s*` + valueSyntax + `\s*,)*\s*` + valueSyntax + `\s*)\))?\s*(,|$)`)

var errSelector = errors.New("want a selector such as app=web,tier!=db or app in (a,b)")

func parseSelector(text string) (s selector, err error) {
	for {
		m := requirementSyntax.FindStringSubmatch(text)
		if m == nil {
			return nil, errSelector
		}
		holds, err := operator(m[1]+m[3]+m[5], m[4]+m[6], m[1] != "")
		if err != nil {
			return nil, err
		}
		s = append(s, requirement{strings.TrimPrefix(strings.TrimPrefix(m[2], "k8s:"), "any:"), holds})
		if m[7] == "" {
			return s, nil
		}
		text = text[len(m[0]):]
	}
}

func operator(op, operand string, negated bool) (func(string, bool) bool, error) {
	if negated && op != "!" {
		return nil, errSelector
	}
	values := strings.Split(strings.Join(strings.Fields(operand), ""), ",")
	switch op {
	case "", "!":
		return func(_ string, exists bool) bool { return exists != negated }, nil
	case "=", "==", "in":
		return func(v string, exists bool) bool { return exists && slices.Contains(values, v) }, nil
	case "!=", "notin":
		return func(v string, exists bool) bool { return !exists || !slices.Contains(values, v) }, nil
	}
	limit, err := strconv.ParseInt(operand, 10, 64)
	if err != nil {
		return nil, errors.New("< and > need an integer")
	}
	return func(v string, _ bool) bool {
		n, err := strconv.ParseInt(v, 10, 64)
		return err == nil && ((op == "<" && n < limit) || (op == ">" && n > limit))
	}, nil
}

func (s selector) matches(e *End) bool {
	for _, r := range s {
		if !r.holds(label(e, r.key)) {
			return false
		}
	}
	return true
}

func label(e *End, key string) (value string, exists bool) {
	who := e.who()
	if name, reserved := strings.CutPrefix(key, "reserved:"); reserved {
		return "", e.Identity <= identity.MaxReserved && who.Namespace == "" && who.Workload == name
	}
	switch key {
	case clusterLabel:
		return who.Cluster, who.Cluster != ""
	case identity.NamespaceLabel:
		return who.Namespace, who.Namespace != ""
	}
	value, exists = who.Labels[key]
	return value, exists
}
