package inspectkeys

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/policy"
	"causeway/policy/inspection"
)

func sortedRefs(needs map[policy.Ref][]*policy.Inspection) []policy.Ref {
	return slices.SortedFunc(maps.Keys(needs), func(a, b policy.Ref) int { return cmp.Compare(a.Key(), b.Key()) })
}

// Status describes the keys that this node lacks. It contains no key material.
func (k *Keyring) Status() (s inspection.Status) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.failure != nil && k.response != nil {
		s.Failure = k.failure.Error()
	} else if k.response != nil {
		s.Failure = k.response.CAWarning
	}
	for ref, rules := range k.needs {
		switch problem, missing := k.check(rules, time.Now()); {
		case problem != "":
			s.Problems = withEntry(s.Problems, ref, problem)
		case missing != "" && k.failure != nil:
			s.Problems = withEntry(s.Problems, ref, fmt.Sprintf("%s: %v", missing, k.failure))
		case missing != "":
			s.Waiting = withEntry(s.Waiting, ref, missing)
		}
	}
	return s
}

func withEntry(texts map[string]string, ref policy.Ref, text string) map[string]string {
	if texts == nil {
		texts = map[string]string{}
	}
	texts[ref.Key()] = text
	return texts
}

// check returns the first key of rules that cannot be used, and one that has not
// arrived.
func (k *Keyring) check(rules []*policy.Inspection, now time.Time) (problem, missing string) {
	held := cmp.Or(k.response, new(inspection.Response))
	for _, rule := range rules {
		for use := range rule.Secrets() {
			i := slices.IndexFunc(held.Secrets, func(s inspection.Secret) bool { return s.Use == use })
			if i < 0 {
				missing = use.String()
			} else if problem := checkSecret(held.Secrets[i], rule, now); problem != "" {
				return use.String() + ": " + problem, missing
			}
		}
	}
	const ca = "the node's inspection CA"
	for _, domain := range inspection.Domains(rules) {
		switch lacking := k.ca == nil || !inspection.Permits(k.ca, domain); {
		case lacking && held.CAProblem != "":
			return ca + ": " + held.CAProblem, missing
		case lacking:
			missing = ca
		case now.Before(k.ca.NotBefore):
			return ca + " is not valid before " + k.ca.NotBefore.Format(time.RFC3339) +
				": synchronize the clocks of this node and the controller", missing
		case now.After(k.ca.NotAfter):
			return ca + " expired at " + k.ca.NotAfter.Format(time.RFC3339), missing
		}
	}
	return "", missing
}

func checkSecret(s inspection.Secret, rule *policy.Inspection, now time.Time) (problem string) {
	switch {
	case s.Problem != "":
		return s.Problem
	case s.Expired(now):
		return "it expired at " + s.NotAfter.Format(time.RFC3339)
	case s.Use.Purpose != policy.ForTerminating:
		return ""
	}
	for _, name := range rule.ServerNames {
		if !strings.Contains(string(name), "*") && !s.Covers(string(name)) {
			return "its certificate is not valid for " + string(name)
		}
	}
	return ""
}
