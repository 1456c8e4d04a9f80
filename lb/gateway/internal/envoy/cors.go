package envoy

import (
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

// corsPolicy reads a CorsPolicy. Fields that it lacks come from the outer one.
func (t *translation) corsPolicy(n *node, outer []routing.Filter) (filters []routing.Filter, disabled bool) {
	var c routing.CORS
	if len(outer) > 0 {
		c = *outer[0].CORS
	}
	n.harmless("shadow_enabled")
	n.off("allow_private_network_access")
	if field := n.get("forward_not_matching_preflights"); field.flag(false) {
		field.approximate("the proxy responds to every preflight request")
	}
	for i, matcher := range n.get("allow_origin_string_match").list(100) {
		if i == 0 {
			c.Origins = nil
		}
		c.Origins = append(c.Origins, t.origins(matcher)...)
	}
	c.Methods, c.Headers = tokens(n.get("allow_methods"), c.Methods), tokens(n.get("allow_headers"), c.Headers)
	c.Expose = tokens(n.get("expose_headers"), c.Expose)
	if field := n.get("max_age"); field.text() != "" {
		seconds, err := strconv.ParseUint(field.text(), 10, 31)
		c.MaxAge = int(seconds)
		if err != nil {
			field.reject("it must be a number of seconds")
		}
	}
	c.Credentials = n.get("allow_credentials").flag(c.Credentials)
	return []routing.Filter{{CORS: &c}}, !n.get("filter_enabled").enabled(true)
}

func tokens(n *node, otherwise []string) (list []string) {
	if n.text() == "" {
		return otherwise
	}
	for _, item := range strings.FieldsFunc(n.text(), func(c rune) bool { return c == ',' || c == ' ' }) {
		list = append(list, item)
		if !httpguts.ValidHeaderFieldName(item) {
			n.reject("it must be a list of names, separated by commas")
		}
	}
	return list
}

var (
	originFormat = regexp.MustCompile(`^[a-z][a-z0-9+.-]*://[a-z0-9-]+(\.[a-z0-9-]+)*(:[0-9]{1,5})?$`)
	suffixFormat = regexp.MustCompile(`^(\.[a-z0-9-]+)+(:[0-9]{1,5})?$`)
)

// origins converts a matcher of origins.
func (t *translation) origins(n *node) []string {
	m := t.stringMatcher(n)
	// Envoy allows any origin if the matcher accepts "*".
	if re, err := regexp.Compile("^(?:" + m.pattern() + ")$"); err == nil && re.MatchString("*") {
		return []string{"*"}
	}
	switch value := strings.ToLower(m.value); {
	case m.kind == "exact" && originFormat.MatchString(value):
		return []string{value}
	case m.kind == "prefix" && originFormat.MatchString(value):
		n.approximate("only this exact origin is allowed")
		return []string{value}
	case m.kind == "suffix" && suffixFormat.MatchString(value):
		return []string{"http://*" + value, "https://*" + value}
	}
	n.complain(`only an exact origin, a suffix that starts with a dot, and "*" are supported`)
	return nil
}
