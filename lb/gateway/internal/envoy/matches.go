package envoy

import (
	"regexp"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

const maxConditions = 32

// selection is a config.route.v3.RouteMatch.
type selection struct {
	routing.Match
	// prefixPattern matches the part of the path that prefix_rewrite replaces. It
	// is empty if that is the whole path.
	prefixPattern string
	// split is set if rules with narrower matches serve the route.
	split bool
}

func (t *translation) match(n *node) selection {
	n.unsupported("use weighted_clusters", "runtime_fraction")
	s := t.matchPath(n)
	for _, item := range n.get("headers").list(maxConditions) {
		s.Headers = append(s.Headers, t.headerMatcher(item))
	}
	if n.get("grpc").isObject() {
		grpc := routing.FieldMatch{Name: "content-type", Value: `application/grpc(\+.*)?`, Regex: true}
		s.Headers = append(s.Headers, grpc)
	}
	for _, item := range n.get("query_parameters").list(maxConditions) {
		m := routing.FieldMatch{Name: item.need("name").text(), Value: anyValue, Regex: true}
		if kind, field := item.oneOf("string_match", "present_match"); kind == "string_match" {
			m.Value, m.Regex = t.stringMatcher(field).field()
		} else {
			m.Absent = !field.flag(true)
		}
		s.Query = append(s.Query, m)
	}
	return s
}

func (t *translation) matchPath(n *node) (s selection) {
	sensitive := n.get("case_sensitive").flag(true)
	kind, field := n.needOne("prefix", "path", "path_separated_prefix", "safe_regex")
	if kind == "safe_regex" {
		s.PathType, s.Path = routing.Regex, t.regex(field)
		return s
	}
	path := field.text()
	if kind != "prefix" || path != "" {
		field.check(t.CheckPath(path))
	}
	quoted := regexp.QuoteMeta(path)
	if !sensitive {
		quoted = "(?i)" + quoted
	}
	var tail string
	s.Path = path
	switch kind {
	case "path":
		s.PathType = routing.Exact
	case "path_separated_prefix":
		if strings.HasSuffix(path, "/") {
			field.reject("it must not end with /")
		}
		s.PathType = routing.Prefix
		s.prefixPattern = "^" + quoted
		tail = "(/.*)?"
	default:
		s.PathType = routing.StringPrefix
		s.prefixPattern = "^" + quoted
		tail = ".*"
	}
	if !sensitive {
		s.PathType = routing.Regex
		s.Path = quoted + tail
	}
	return s
}

const anyValue = "(?s).*"

func (t *translation) headerMatcher(n *node) routing.FieldMatch {
	n.off("treat_missing_header_as_empty")
	m := routing.FieldMatch{Name: matchedHeader(n.need("name")), Invert: n.get("invert_match").flag(false)}
	kind, field := n.oneOf("string_match", "present_match", "exact_match", "prefix_match", "suffix_match",
		"contains_match", "safe_regex_match")
	var matcher stringMatcher
	switch {
	case kind == "string_match":
		matcher = t.stringMatcher(field)
	case kind == "safe_regex_match":
		matcher = stringMatcher{kind: "safe_regex", value: t.regex(field)}
	case kind == "" || kind == "present_match" || (kind == "exact_match" && field.text() == ""):
		// Envoy takes an empty exact_match for any value.
		present := kind != "present_match" || field.flag(true)
		return routing.FieldMatch{Name: m.Name, Value: anyValue, Regex: true, Absent: present == m.Invert}
	default:
		matcher = stringMatcher{kind: strings.TrimSuffix(kind, "_match"), value: field.text()}
	}
	m.Value, m.Regex = matcher.field()
	return m
}

// matchedHeader reads the name of a header or pseudo-header, in lower case.
func matchedHeader(n *node) string {
	switch name := strings.ToLower(n.text()); name {
	case ":authority", ":method", ":path":
		return name
	case "host":
		return ":authority"
	}
	return strings.ToLower(token(n))
}

// token reads the name of a header or cookie.
func token(n *node) string {
	name := n.text()
	if !httpguts.ValidHeaderFieldName(name) {
		n.reject("%.64q is not a valid name", name)
	}
	return name
}

// regex reads a type.matcher.v3.RegexMatcher.
func (t *translation) regex(n *node) string {
	n.harmless("google_re2")
	field := n.need("regex")
	pattern := field.text()
	if _, known := t.patterns[pattern]; !known && len(t.patterns) == maxRegexes {
		field.reject("the object has more than %d regular expressions: split it", maxRegexes)
		return ""
	} else if !known {
		t.patterns[pattern] = t.CheckRegex(pattern)
	}
	if !field.check(t.patterns[pattern]) {
		return ""
	}
	return pattern
}

// stringMatcher is a type.matcher.v3.StringMatcher.
type stringMatcher struct {
	kind, value string
	ignoreCase  bool
}

func (t *translation) stringMatcher(n *node) (m stringMatcher) {
	m.ignoreCase = n.get("ignore_case").flag(false)
	var field *node
	m.kind, field = n.needOne("exact", "prefix", "suffix", "contains", "safe_regex")
	if m.kind == "safe_regex" {
		m.value = t.regex(field)
	} else {
		m.value = field.text()
	}
	return m
}

// field returns the matcher as the Value and Regex of a [routing.FieldMatch].
func (m stringMatcher) field() (value string, regex bool) {
	if m.kind == "exact" && !m.ignoreCase {
		return m.value, false
	}
	return m.pattern(), true
}

// pattern returns an expression that must match the whole value.
func (m stringMatcher) pattern() string {
	if m.kind == "safe_regex" {
		return m.value // ignore_case does not apply to it.
	}
	pattern := regexp.QuoteMeta(m.value)
	if m.kind == "prefix" || m.kind == "contains" {
		pattern += ".*"
	}
	if m.kind == "suffix" || m.kind == "contains" {
		pattern = ".*" + pattern
	}
	if m.ignoreCase {
		return "(?is)" + pattern
	}
	return "(?s)" + pattern
}
