package ingress

import (
	"cmp"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/routing"
)

// LocationRule names the rules from a server-snippet's location blocks.
const LocationRule = "location"

// maxLocations bounds the rules that a snippet adds to each host.
const maxLocations = 32

// fixedLocation is a location block that responds without a backend.
type fixedLocation struct {
	match    routing.Match
	response routing.Filter
}

// nginx matches the decoded path, and the proxy decodes only unreserved characters.
// A client could evade a location with any other by escaping it.
var (
	plainLocation   = regexp.MustCompile(`^/[\w/.~-]*$`)
	plainExpression = regexp.MustCompile(`^(\(\?:|\\[./dw_-]|[\w/.~^$|()?*+\[\]-])+$`)
)

func addLocation(r *snippetReader, d directive) error {
	match, ok := locationMatch(d.args)
	if !ok || (match.PathType == routing.Regex && r.CheckRegex(match.Path) != nil) {
		return errors.New("is supported only for paths and RE2 expressions of letters, digits and /._~-. " + useOwnIngress)
	}
	response, ok := locationResponse(d.body)
	if !ok {
		return errors.New(`is supported only with "deny all" or "return". ` + useOwnIngress)
	}
	if len(r.locations) == maxLocations {
		return errors.New("occurs too often. Combine the paths in an expression")
	}
	r.locations = append(r.locations, fixedLocation{match, response})
	return nil
}

// locationMatch relies on the proxy's order, which is nginx's: exact paths, then
// expressions, then the longest prefix.
//
// Among expressions, which include "^~", the longest wins.
func locationMatch(args []string) (routing.Match, bool) {
	text := strings.Join(args, " ")
	path := strings.TrimLeft(text, "=~*")
	if strings.HasPrefix(text, "^~") {
		path = text[2:]
	}
	modifier := strings.TrimSuffix(text, path)
	path = strings.TrimPrefix(path, " ")
	switch plain := plainLocation.MatchString(path); modifier {
	case "":
		return routing.Match{Path: path, PathType: routing.StringPrefix}, plain
	case "=":
		return routing.Match{Path: path, PathType: routing.Exact}, plain
	case "^~":
		return routing.Match{Path: regexp.QuoteMeta(path) + ".*", PathType: routing.Regex}, plain
	case "~", "~*":
		_, err := regexp.Compile(path)
		group := map[string]string{"~": "(?:", "~*": "(?i:"}[modifier]
		m := routing.Match{Path: ".*" + group + path + ").*", PathType: routing.Regex}
		return m, err == nil && plainExpression.MatchString(path)
	}
	return routing.Match{}, false
}

func locationResponse(body string) (routing.Filter, bool) {
	directives, err := parseDirectives(body)
	var returned []string
	denied := false
	contentType := ""
	for _, d := range directives {
		switch {
		case d.block:
			return routing.Filter{}, false
		case d.name == "deny" && slices.Equal(d.args, []string{"all"}):
			denied = true
		case d.name == "return" && returned == nil && (len(d.args) == 1 || len(d.args) == 2):
			returned = append(d.args, "")
		case d.name == "default_type" && len(d.args) == 1 && visible(d.args[0]):
			contentType = d.args[0]
		case !isInertDirective(d):
			return routing.Filter{}, false
		}
	}
	// nginx runs return before it checks access.
	if returned == nil {
		return routing.Filter{Respond: &routing.Respond{Status: http.StatusForbidden}}, denied && err == nil
	}
	status, err := strconv.Atoi(returned[0])
	text := returned[1]
	if err != nil {
		status = http.StatusFound
		text = returned[0]
	}
	if slices.Contains([]int{301, 302, 303, 307, 308}, status) {
		to := parseRedirect(text, status)
		if isLocalPath(text) {
			to = &routing.Redirect{Status: status, URL: text}
		}
		return routing.Filter{Redirect: to}, to != nil && !capture.MatchString(text)
	}
	response := &routing.Respond{Status: status, Body: text}
	if text != "" {
		response.ContentType = cmp.Or(contentType, "text/html")
	}
	known := status == http.StatusOK || (status == http.StatusNoContent && text == "") ||
		(status >= 400 && http.StatusText(status) != "")
	return routing.Filter{Respond: response}, known && !strings.Contains(text, "$") && len(text) <= routing.MaxPage
}

// addLocations adds a host's rules for the location blocks. A closed Ingress needs
// them too, because they also cover the paths of the host's other Ingresses.
func addLocations(t *translation, site site, s *settings) {
	if s.server.locations == nil || s.canary != nil ||
		((site.host == "" || site.copied) && len(t.Spec.Rules) > 0 && !t.hasHostlessRule()) {
		return
	}
	for _, l := range s.server.locations {
		rule := routing.Rule{Name: LocationRule, Host: site.host, Matches: []routing.Match{l.match}, Closed: t.closed}
		if t.closed == nil {
			rule.Filters = slices.Concat(t.httpsFilter(s, site.host), s.hostFilters(), []routing.Filter{l.response})
			rule.RedirectTLSHosts = t.followsHost(s, site.host)
			rule.HSTS = s.hsts
		}
		t.Rules = append(t.Rules, rule)
	}
}
