package routing

import (
	"slices"
	"strings"
)

// Variables lists nginx's variables that the proxy expands, written $NAME or
// ${NAME}. It also expands $http_HEADER, $cookie_NAME and $arg_NAME.
var Variables = []string{
	"scheme", "pass_access_scheme",
	"host", "http_host", "best_http_host",
	"server_port", "pass_server_port", "pass_port",
	"request_method", "request_uri", "escaped_request_uri",
	"uri", "document_uri", "args", "query_string", "is_args",
	"remote_addr", "proxy_add_x_forwarded_for", "req_id", "request_id",
}

// Expand replaces each variable in text with the value of its name. A "$" that
// no name follows is the variable "". Values are not expanded again.
func Expand(text string, value func(name string) string) string {
	if !strings.Contains(text, "$") {
		return text
	}

	var out strings.Builder
	for {
		before, rest, found := strings.Cut(text, "$")
		out.WriteString(before)
		if !found {
			return out.String()
		}
		var name string
		name, text = cutVariable(rest)
		out.WriteString(value(name))
	}
}

func cutVariable(text string) (name, rest string) {
	if braced, ok := strings.CutPrefix(text, "{"); ok {
		name, rest, ok = strings.Cut(braced, "}")
		if ok {
			return name, rest
		}
	}
	rest = strings.TrimLeftFunc(text, inVariableName)
	return text[:len(text)-len(rest)], rest
}

func inVariableName(c rune) bool {
	return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') || c == '_'
}

// UnknownVariable returns the first variable in text that the proxy does not
// expand, with its "$", or "" if there is none.
func UnknownVariable(text string) (unknown string) {
	Expand(text, func(name string) string {
		if unknown == "" && !KnownVariable(name) {
			unknown = "$" + name
		}
		return ""
	})
	return unknown
}

// KnownVariable reports whether the proxy expands a name.
func KnownVariable(name string) bool {
	switch family, field, _ := strings.Cut(name, "_"); family {
	case "http", "cookie", "arg":
		return field != "" && strings.TrimLeftFunc(field, inVariableName) == ""
	}
	return slices.Contains(Variables, name)
}
