package lb

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"causeway/internal/validate"
)

// MaxClusterSelector is the longest [ClusterSelector], in bytes.
const MaxClusterSelector = 1024

// ClusterSelector selects clusters by their labels. The empty one selects all,
// and an invalid one none. Unlike in Kubernetes, no term matches a cluster that
// lacks the label: "area!=us" must not admit a cluster whose area is unknown.
type ClusterSelector string

// selectorTerm is one of a selector's conditions, which must all hold.
type selectorTerm struct {
	text, key string
	// values is nil for the value of the local cluster.
	values  []string
	negated bool
}

// termSyntax has the groups: term, key of same, key, operator, value, set
// operator, values, comma.
var termSyntax = sync.OnceValue(func() *regexp.Regexp {
	const word = `([-\w./]+)`
	return regexp.MustCompile(`^ *(same\(` + word + `\)|` +
		word + `(?: *(==?|!=) *` + word + `| +(in|notin) *\(([-\w., ]*)\))) *(,|$)`)
})

func (s ClusterSelector) parse() (terms []selectorTerm, err error) {
	if len(s) > MaxClusterSelector {
		return nil, fmt.Errorf("the selector is longer than %d bytes", MaxClusterSelector)
	}

	for rest, more := string(s), s != ""; more; {
		var t selectorTerm
		m := termSyntax().FindStringSubmatch(rest)
		if m != nil {
			t = selectorTerm{text: m[1], key: m[2] + m[3], negated: m[4] == "!=" || m[6] == "notin"}
			if m[2] == "" {
				t.values = list(m[5] + m[7])
			}
		}
		if !validate.IsMetadataKey(t.key) || slices.ContainsFunc(t.values, func(v string) bool { return !validate.LabelName().MatchString(v) }) {
			return nil, fmt.Errorf("the selector is invalid at %s; want KEY=VALUE, KEY!=VALUE, KEY in (A,B), "+
				"KEY notin (A,B) or same(KEY), separated by commas", validate.Quote(rest))
		}
		terms = append(terms, t)
		rest = rest[len(m[0]):]
		more = m[8] != ""
	}
	return terms, nil
}

// Check reports why the selector is invalid.
func (s ClusterSelector) Check() error {
	_, err := s.parse()
	return err
}

// And returns a selector for the clusters that both select.
func (s ClusterSelector) And(other ClusterSelector) ClusterSelector {
	switch {
	case other == "" || other == s:
		return s
	case s == "":
		return other
	}
	var all []string
	for _, one := range []ClusterSelector{s, other} {
		terms, err := one.parse()
		if err != nil {
			return one // Joined, two invalid halves might be valid.
		}
		for _, t := range terms {
			all = append(all, t.text)
		}
	}

	slices.Sort(all)
	return ClusterSelector(strings.Join(slices.Compact(all), ","))
}

func (t selectorTerm) matches(f Fleet, self, cluster string) bool {
	switch value := f.label(cluster, t.key); {
	case value == "":
		return false
	case t.values == nil:
		return value == f.label(self, t.key)
	default:
		return slices.Contains(t.values, value) != t.negated
	}
}
