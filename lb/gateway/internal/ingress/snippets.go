package ingress

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

// The annotations that hold snippets.
const (
	locationSnippet = nginx + "configuration-snippet"
	serverSnippet   = nginx + "server-snippet"
	authSnippet     = nginx + "auth-snippet"
)

// snippet is the header changes that a snippet makes, in nginx's order.
type snippet struct {
	// input precedes authentication, and request follows it.
	input, request routing.HeaderEdit
	// hidden removes only the backend's headers, and so precedes CORS.
	hidden, response routing.HeaderEdit
	// caching has the headers that would make caches keep an error.
	caching routing.HeaderEdit
	// host replaces the Host header.
	host string
	// keepsAuthorization is set if the client's credentials reach the backend.
	keepsAuthorization bool
	// fromAuth maps a request header to the authorization server's response header
	// that has its value.
	fromAuth map[string]string
	// locations are the blocks of a server-snippet.
	locations []fixedLocation
}

// snippetReader is the state of reading one annotation.
type snippetReader struct {
	*translation
	snippet
	key      string
	settings *settings
	// captured maps the variables of auth_request_set to their sources.
	captured map[string]string
}

// snippet reads an annotation, and closes the rules unless all of it is supported.
func (t *translation) snippet(key string, s *settings) snippet {
	r := snippetReader{translation: t, key: key, settings: s, captured: map[string]string{}}
	directives, err := parseDirectives(t.get(key).value)
	var problems []string
	if err != nil {
		problems = []string{"is not valid nginx configuration: " + err.Error()}
	}
	for _, d := range directives {
		if err := r.apply(d); err != nil {
			problems = append(problems, fmt.Sprintf("has %s, which %v", d.describe(), err))
		}
	}
	// Each problem is an Event, so their number is bounded.
	slices.Sort(problems)
	problems = slices.Compact(problems)
	for _, problem := range problems[:min(len(problems), maxSnippetProblems)] {
		t.close(key, problem)
		t.noteGuard(key, s)
	}
	return r.snippet
}

const maxSnippetProblems = 8

var directiveName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,39}$`)

// describe omits the arguments, which may contain a token.
func (d directive) describe() string {
	if !directiveName.MatchString(d.name) {
		return "a directive with a malformed name"
	}
	return "the directive " + d.name
}

func (r *snippetReader) apply(d directive) error {
	switch inLocation, inAuth := r.key == locationSnippet, r.key == authSnippet; {
	case d.block && inLocation && r.settings.auth != nil && isCookieWorkaround(d):
		return nil
	case d.block && d.name == "location" && r.key == serverSnippet && !r.cilium:
		// Cilium's expressions could outrank it.
		return addLocation(r, d)
	case d.block:
	case isInertDirective(d):
		return nil
	case ignoredDirectives[d.name] != "":
		r.warn(ReasonUnsupported, "annotation %s has %s, which is ignored. %s",
			r.key, d.describe(), ignoredDirectives[d.name])
		return nil
	case d.name == "proxy_set_header", d.name == "grpc_set_header":
		return r.setForBackend(d)
	case inAuth:
	case d.name == "more_set_headers":
		return editEach(&r.response, d.args)
	case d.name == "more_clear_headers":
		return clearEach(&r.response, d.args)
	case d.name == "more_set_input_headers" && inLocation:
		// In a server-snippet, it could forge an identity for another namespace's backend.
		return editEach(&r.input, d.args)
	case d.name == "more_clear_input_headers":
		return clearEach(&r.input, d.args)
	case (d.name == "proxy_hide_header" || d.name == "grpc_hide_header") && len(d.args) == 1:
		return clearEach(&r.hidden, d.args)
	case d.name == "add_header":
		return r.addHeader(d.args)
	case d.name == "auth_request_set" && inLocation && r.settings.auth != nil && len(d.args) == 2:
		return r.capture(d.args[0], d.args[1])
	}
	return errors.New("is not supported. " + insteadOfDirective(d.name))
}

var errArguments = errors.New("has the wrong number of arguments")

func (r *snippetReader) setForBackend(d directive) error {
	if len(d.args) != 2 {
		return errArguments
	}
	name := strings.ToLower(d.args[0])
	value := d.args[1]
	grpc := r.key == locationSnippet && strings.HasPrefix(r.settings.protocol, "GRPC")
	switch source := r.captured[value]; {
	case r.key == serverSnippet, grpc != (d.name == "grpc_set_header"):
		// nginx ignores these: each location has its own list, for its protocol.
	case name == "upgrade", name == "connection", name == "content-length" && r.key == authSnippet:
		// The proxy sets these by itself.
	case name == "host" && r.key == authSnippet:
		setHeader(&r.request, name, value)
		return checkHeaderValue(name, value)
	case name == "host":
		return r.setHost(value)
	case strings.HasPrefix(source, "$upstream_http_"):
		if r.fromAuth == nil {
			r.fromAuth = map[string]string{}
		}
		r.fromAuth[name] = strings.ReplaceAll(strings.TrimPrefix(source, "$upstream_http_"), "_", "-")
		return checkHeader(name, "")
	case r.key == locationSnippet && routing.PlainName(name) && value == "$http_"+strings.ReplaceAll(name, "-", "_"):
		// An edit could replace the authorization server's value with the client's.
		r.keepsAuthorization = r.keepsAuthorization || name == "authorization"
	default:
		setHeader(&r.request, name, value)
		return checkHeader(name, value)
	}
	return nil
}

func (r *snippetReader) setHost(value string) error {
	switch {
	case value == "$host" || value == "$http_host" || value == "$best_http_host":
	case value == "" || strings.Contains(value, "$") || !httpguts.ValidHostHeader(value):
		return errors.New("sets Host to something other than $host or a fixed name. Use the annotation upstream-vhost")
	default:
		r.host = value
	}
	return nil
}

func (r *snippetReader) addHeader(args []string) error {
	always := len(args) == 3 && args[2] == "always"
	if len(args) != 2 && !always {
		return errArguments
	}
	name := strings.ToLower(args[0])
	value := args[1]
	passesCookies := name == "set-cookie" && r.settings.auth != nil &&
		(value == "$auth_cookie" || r.captured[value] == "$upstream_http_set_cookie")
	if value == "" || passesCookies {
		return nil
	}

	edit := &r.response
	if !always && (name == "cache-control" || name == "expires") {
		edit = &r.caching
		edit.IfSuccessful = true
	}

	edit.Add = append(edit.Add, routing.Header{Name: name, Value: value})
	edit.Variables = edit.Variables || strings.Contains(value, "$")
	return checkHeader(name, value)
}

var authSource = regexp.MustCompile(`^\$upstream_[a-z0-9_]+$`)

func (r *snippetReader) capture(variable, source string) error {
	// Overwriting a variable that the proxy expands would change its meaning.
	source = strings.ToLower(source)
	if !authSource.MatchString(source) || routing.KnownVariable(strings.TrimPrefix(variable, "$")) {
		return errors.New("is supported only for $upstream_http_NAME. Use the annotation auth-response-headers")
	}
	r.captured[variable] = source
	return nil
}

// cookieWorkaround is the Lua code, without whitespace, that oauth2-proxy's manual
// has for nginx passing on only the first cookie. The proxy passes on all.
var cookieWorkaround = regexp.MustCompile(
	`^(ifngx\.var\.\w+~=""thenngx\.header\["Set-Cookie"\]="[\w.-]+="\.\.ngx\.var\.\w+` +
		`\.\.ngx\.var\.auth_cookie:match\("\(;\.\*\)"\)end)+$`)

func isCookieWorkaround(d directive) bool {
	return d.name == "access_by_lua_block" && cookieWorkaround.MatchString(strings.Join(strings.Fields(d.body), ""))
}

// editEach applies the arguments of headers-more's directives: "Name: value", or
// only a name to remove that header.
func editEach(edit *routing.HeaderEdit, args []string) (first error) {
	if len(args) == 0 {
		return errArguments
	}
	for _, arg := range args {
		name, value, _ := strings.Cut(arg, ":")
		if strings.HasPrefix(name, "-") || strings.Contains(name, "*") {
			return errors.New("is supported only without options and wildcards. Name each header")
		}
		name = strings.ToLower(strings.TrimSpace(name))
		value = strings.TrimSpace(value)
		setHeader(edit, name, value)
		first = cmp.Or(first, checkHeader(name, value))
	}
	return first
}

func clearEach(edit *routing.HeaderEdit, args []string) error {
	names := make([]string, len(args))
	for i, arg := range args {
		names[i], _, _ = strings.Cut(arg, ":")
	}
	return editEach(edit, names)
}

// setHeader overrides earlier changes of a header. An empty value removes it.
func setHeader(edit *routing.HeaderEdit, name, value string) {
	edit.Set = slices.DeleteFunc(edit.Set, func(h routing.Header) bool { return h.Name == name })
	value = strings.TrimSpace(value)
	if value == "" {
		edit.Remove = append(edit.Remove, name)
		return
	}
	edit.Set = append(edit.Set, routing.Header{Name: name, Value: value})
	edit.Variables = edit.Variables || strings.Contains(value, "$")
}

// framingHeaders control the connection or the message's length.
var framingHeaders = []string{
	"connection", "content-length", "expect", "host", "http2-settings", "keep-alive", "proxy-connection", "te",
	"trailer", "transfer-encoding", "upgrade",
}

// checkHeader returns why a header, in lower case, cannot be set to a value with
// variables. The error continues a sentence, and does not quote the value.
func checkHeader(name, value string) error {
	switch {
	case !httpguts.ValidHeaderFieldName(name):
		return errors.New("has a malformed header name")
	case slices.Contains(framingHeaders, name):
		return fmt.Errorf("changes the header %s. Only the proxy can set that, so remove it", name)
	}
	return checkHeaderValue(name, value)
}

func checkHeaderValue(name, value string) error {
	if !httpguts.ValidHeaderFieldValue(value) {
		return fmt.Errorf("has a control character in the value of %.64s", name)
	}
	if unknown := routing.UnknownVariable(value); unknown != "" {
		// What follows a "$" in a password must not be quoted.
		if !nginxVariable.MatchString(unknown) {
			unknown = "of its own"
		}
		return fmt.Errorf("uses a variable (%s) in the value of %.64s. %s", unknown, name, knownVariables)
	}
	return nil
}

// nginxVariable matches the usual families of the variables that nginx defines.
var nginxVariable = regexp.MustCompile(
	`^\$(upstream|ssl|remote|request|server|service|geoip2?|proxy|sent|time|ingress|namespace|hostname)[a-z_]{0,40}$`)

// editFilter returns a filter with a copy of an edit, or none if that is empty.
func editFilter(edit routing.HeaderEdit, response bool) []routing.Filter {
	switch {
	case len(edit.Set)+len(edit.Add)+len(edit.Remove) == 0:
		return nil
	case response:
		return []routing.Filter{{ResponseHeaders: &edit}}
	}
	return []routing.Filter{{RequestHeaders: &edit}}
}

// early returns the filters that precede authentication and CORS.
func (s *snippet) early() []routing.Filter {
	return slices.Concat(editFilter(s.input, false), editFilter(s.hidden, true))
}
